//! Stacks of the kind that people publish: proxies, monitoring, databases on network storage. Each
//! key that does not have its full effect has a finding in `stacks/findings.txt`.

use std::fmt::Write;

use expect_test::expect_file;

use super::{FakeInputs, shown};
use crate::Severity;

const STACKS: [(&str, &str); 10] = [
    ("elk", include_str!("stacks/elk.yml")),
    ("gitlab", include_str!("stacks/gitlab.yml")),
    ("home", include_str!("stacks/home.yml")),
    ("kafka", include_str!("stacks/kafka.yml")),
    ("monitoring", include_str!("stacks/monitoring.yml")),
    ("nextcloud", include_str!("stacks/nextcloud.yml")),
    ("portainer", include_str!("stacks/portainer.yml")),
    ("postgres-nfs", include_str!("stacks/postgres-nfs.yml")),
    ("traefik", include_str!("stacks/traefik.yml")),
    ("wordpress", include_str!("stacks/wordpress.yml")),
];

#[test]
fn typical_stacks_can_be_deployed() {
    let mut said = String::new();
    for (name, text) in STACKS {
        let fake = FakeInputs::of(text)
            .file("gitlab.rb", "external_url 'https://gitlab.example.org'")
            .file("root_password.txt", "geheim")
            .file("password.txt", "geheim")
            .file("site.conf", "server_name {{ env \"DOMAIN\" }};")
            .variable("GITLAB_HOME", "/srv/gitlab")
            .variable("DB_PASSWORD", "geheim");
        let (stack, findings) = fake.stack();
        assert!(!stack.services.is_empty(), "{name}");
        let mut list = findings.list().into_iter();
        let error = list.find(|finding| finding.level == Severity::Error);
        assert_eq!(error, None, "{name}");
        writeln!(said, "# {name}\n{}\n", shown(&findings))
            .expect("writing to a string cannot fail");
    }
    expect_file!["stacks/findings.txt"].assert_eq(&said);
}
