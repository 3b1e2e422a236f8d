//! The mounts that the key `volumes` of a service becomes.

use muster_types::mount::{BindOptions, MountSource, Propagation, VolumeOptions};

use super::{FakeInputs, shown};

#[test]
fn volumes_without_a_name_are_new_for_each_container() {
    let text = "
services:
  web: {image: 'app:1', read_only: true, volumes: ['./:/app', /app/node_modules]}
";
    let (stack, findings) = FakeInputs::of(text).stack();
    assert_eq!(shown(&findings), "");
    let mounts = &stack.services["web"].spec.task.container.mounts;
    assert_eq!(mounts[1].source, MountSource::volume(""));
    assert_eq!(mounts[1].target, "/app/node_modules");
}

#[test]
fn volumes_have_the_options_of_the_top_level() {
    let text = "
services:
  web:
    image: app:1
    volumes:
      - {type: volume, source: data, target: /data, volume: {nocopy: true, labels: [tier=db]}}
      - code:/code
      - ./conf:/conf:rslave,ro
volumes:
  data: {driver: rexray, driver_opts: {size: 50}, labels: {team: shop}}
  code: {driver_opts: {type: none, o: bind, device: ./src}}
";
    let (stack, findings) = FakeInputs::of(text).stack();
    assert_eq!(shown(&findings), "");
    let pairs = |list: &[(&str, &str)]| {
        let list = list.iter();
        list.map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    };
    let data = VolumeOptions {
        part: None,
        driver: "rexray".to_owned(),
        driver_options: pairs(&[("size", "50")]),
        labels: pairs(&[("team", "shop"), ("tier", "db")]),
        no_copy: true,
    };
    let code = VolumeOptions {
        driver_options: pairs(&[
            ("type", "none"),
            ("o", "bind"),
            ("device", "/home/me/shop/src"),
        ]),
        ..VolumeOptions::default()
    };
    let volume = |name: &str, options| MountSource::Volume {
        name: name.to_owned(),
        options,
    };
    let conf = MountSource::Bind {
        path: "/home/me/shop/conf".to_owned(),
        options: BindOptions {
            propagation: Some(Propagation::RecursiveSlave),
            create_source: false,
        },
    };
    let mounts = stack.services["web"].spec.task.container.mounts.iter();
    let sources: Vec<_> = mounts.map(|mount| mount.source.clone()).collect();
    assert_eq!(
        sources,
        [volume("shop_data", data), volume("shop_code", code), conf]
    );
}
