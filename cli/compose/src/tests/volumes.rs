//! Scopes of volumes, and findings about data.

use expect_test::expect;

use super::{Fake, shown};
use crate::volumes;

#[test]
fn data_that_no_pinned_volume_keeps_is_a_finding() {
    let (stack, mut findings) = Fake::of(
        "
services:
  safe: {image: 'postgres:17', volumes: ['db:/var/lib/postgresql/data', 'cache:/cache']}
  client: {image: 'postgres:17', command: [pg_dump]}
  none: {image: 'mysql:8'}
  bound: {image: 'mongo:8', volumes: ['/srv/mongo:/data/db']}
  unnamed: {image: 'app:1', volumes: [/uploads]}
  several: {image: 'mariadb:11', volumes: ['each:/var/lib/mysql'], deploy: {replicas: 2}}
  both: {image: 'app:1', volumes: ['files:/files'], deploy: {update_config: {order: start-first}}}
volumes:
  db:
  each:
  files:
  cache: {x-muster: {scope: node}}
  wrong: {x-muster: {scope: host}}
  misspelt: {x-muster: {scop: node}}
",
    )
    .stack();
    volumes::warn(&stack, &mut findings);
    expect![[r#"
        compose.yml:5:3: warning: services.none.volumes: the data in /var/lib/mysql is in no volume, and is lost with each task; mount a named volume there
        compose.yml:6:3: warning: services.bound.volumes: the data in /srv/mongo stays behind when a task moves to another node; use a named volume for each replica, or add a placement constraint
        compose.yml:7:3: warning: services.unnamed.volumes: the data in /uploads is lost with each task, because its volume has no name; name one if the data matters
        compose.yml:8:3: warning: services.several.volumes: the data in shop_each stays behind when a task moves to another node; use a named volume for each replica, or add a placement constraint
        compose.yml:9:3: warning: services.both.deploy.update_config.order: the old and the new task both write to /files during an update; remove start-first unless the program allows that
        compose.yml:15:29: error: volumes.wrong.x-muster.scope: "host" is not a scope; write cluster for one pinned volume, or node for one on each node
        compose.yml:16:25: error: volumes.misspelt.x-muster.scop: there is no such key; did you mean scope?"#]].assert_eq(&shown(&findings));
    expect![[r#"{"shop_cache": false, "shop_db": true, "shop_each": false, "shop_files": true}"#]]
        .assert_eq(&format!("{:?}", volumes::pinned(&stack)));
}
