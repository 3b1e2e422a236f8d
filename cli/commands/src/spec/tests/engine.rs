//! Flags for the engine, and options of mounts.

use expect_test::expect;

use super::{check_create, check_update, difference};
use crate::testing::objects::{create, update};

#[test]
fn options_of_a_new_service() {
    check_create(
        "--name web -t --group video --group 998 --sysctl net.core.somaxconn=1024 --log-driver \
         local --log-opt max-size=1m --oom-score-adj -500 app:1",
        expect![[r#"
            + "TTY": true
            + "Groups": [
            + "video"
            + "998"
            + ]
            + "Sysctls": {
            + "net.core.somaxconn": "1024"
            + "OomScoreAdj": -500
            + "LogDriver": {
            + "Name": "local"
            + "Options": {
            + "max-size": "1m"
        "#]],
    );
    check_create(
        "--name web --log-opt max-size=1m app:1",
        expect![[r#"
        + "LogDriver": {
        + "Options": {
        + "max-size": "1m"
    "#]],
    );
    check_create(
        "--name web --mount \
         type=volume,source=data,target=/d,volume-driver=rexray,volume-opt=size=9,volume-nocopy \
         --mount type=bind,source=/,target=/host,bind-propagation=rslave,bind-create-src --mount \
         target=/new app:1",
        expect![[r#"
            + "Mounts": [
            + "Type": "volume"
            + "Source": "data"
            + "Target": "/d"
            + "VolumeOptions": {
            + "NoCopy": true
            + "DriverConfig": {
            + "Name": "rexray"
            + "Options": {
            + "size": "9"
            + "Type": "bind"
            + "Source": "/"
            + "Target": "/host"
            + "BindOptions": {
            + "Propagation": "rslave"
            + "CreateMountpoint": true
            + "Type": "volume"
            + "Target": "/new"
            + ]
        "#]],
    );
    check_create(
        "--name web --sysctl vm.max_map_count=1 app:1",
        expect![[r#"
            exit code 2: containers cannot set the sysctl "vm.max_map_count", which belongs to the whole node; set it on the nodes with `sysctl -w`, and remove it from the service
        "#]],
    );
}

#[test]
fn options_of_a_service_change() {
    check_update(
        "--group-add video --group-rm audio --sysctl-add net.ipv4.ip_forward=1 --tty",
        expect![[r#"
            + "TTY": true
            + "Groups": [
            + "video"
            + "Sysctls": {
            + "net.ipv4.ip_forward": "1"
            warning: --group-rm audio: there is no match, so nothing is removed
        "#]],
    );
    let (rich, _) = create(
        "--name web -t --group video --sysctl net.core.somaxconn=1 --log-driver gelf --log-opt \
         gelf-address=udp://a:1 app:1",
    )
    .expect("a service");
    let changed = |line: &str| difference(&rich, update(rich.clone(), line));
    expect![[r#"
        - "TTY": true
        - "Groups": [
        - "video"
        - ]
        - "Sysctls": {
        - "net.core.somaxconn": "1"
    "#]]
    .assert_eq(&changed(
        "--tty=false --group-rm video --sysctl-rm net.core.somaxconn",
    ));
    expect![[r#"
        - "Name": "gelf"
        - "gelf-address": "udp://a:1"
        + "Name": "json-file"
        + "max-file": "2"
    "#]]
    .assert_eq(&changed("--log-driver json-file --log-opt max-file=2"));
    expect![[r#"
        - "LogDriver": {
        - "Name": "gelf"
        - "Options": {
        - "gelf-address": "udp://a:1"
    "#]]
    .assert_eq(&changed("--log-driver="));
    expect![[r#"
        + "tag": "web"
    "#]]
    .assert_eq(&changed("--log-opt tag=web"));
}
