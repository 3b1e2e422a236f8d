#!/bin/sh
# A machine runs this in place of `muster`, so Nomad has the same supervisor and cgroups.
[ "$1" = daemon ] || exit 0
umask 022
# The Docker driver connects at start even if it is not allowed.
export DOCKER_HOST=unix:///var/lib/nomad/no-docker.sock
exec nomad agent -config "$HOME/../nomad-$NAME.json" >>"$LOGS/$NAME-nomad.log" 2>&1
