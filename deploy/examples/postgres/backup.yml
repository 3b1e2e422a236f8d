# A daily dump from each member, so the backups go on without any one host. A member that lags makes none.
volumes:
  member:
    x-muster:
      backup:
        store: offsite
        schedule: "@daily"
        keep: {daily: 7, weekly: 4}
        command: is-ready && pg_dump --format custom "$$POSTGRES_DB"
