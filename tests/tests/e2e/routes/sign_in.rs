//! The example of forward authentication, with the real oauth2-proxy and a mock of an identity provider.

use std::fs;

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, ImageFiles},
    engine,
    laptop::{Laptop, PYTHON},
};
use serde_json::{Value, json};

const EXAMPLE: &str = include_str!("../../../../deploy/examples/sign-in/compose.yml");
const BROWSER: &str = "curl -skm 30 --connect-to wiki.test::$HOST0: -b cookies -c cookies";
/// It shows the headers that the application gets.
const PAGE: &str = "https://wiki.test/cgi-bin/env";
/// The build of conda-forge needs no library, but it names a dynamic loader.
const LOADER: &str = if cfg!(target_arch = "x86_64") {
    "/lib64/ld-linux-x86-64.so.2"
} else {
    "/lib/ld-linux-aarch64.so.1"
};

fn load(laptop: &Laptop, name: &str, files: ImageFiles, config: &Value) {
    let image = files.into_image(name, config);
    let archive = image.archive(name).expect("an archive");
    fs::write(laptop.home().join("image.tar"), archive).expect("a file");
    laptop.ok("admin image load image.tar");
}

fn load_images(laptop: &Laptop) {
    let program = fs::read(laptop.ok("command -v oauth2-proxy")).expect("the program");
    let loader = fs::read(LOADER).expect("the loader");
    let files = ImageFiles::default()
        .file("bin/oauth2-proxy", 0o755, &program)
        .directory("lib", 0)
        .directory("lib64", 0)
        .file(LOADER.trim_start_matches('/'), 0o755, &loader);
    let name = laptop.ok("grep -o '[^ ]*/oauth2-proxy:.*' compose.yml");
    let config = json!({"Entrypoint": ["/bin/oauth2-proxy"], "Cmd": [], "User": "65532"});
    load(laptop, &name, files, &config);

    let files = ImageFiles::default()
        .directory("www", 0)
        .directory("www/cgi-bin", 0)
        .file("www/cgi-bin/env", 0o755, b"#!/bin/sh\necho\nenv\n");
    let config = json!({"Cmd": ["httpd", "-f", "-p", "8000", "-h", "/www"]});
    load(laptop, "myapp:1.0.0", files, &config);
}

#[muster_lab::test(full(embedded))]
fn oauth2_proxy_signs_a_user_in_and_renews_the_session() {
    require!(busybox::present());
    require!(require::command(&["oauth2-proxy", "--version"]));
    require!(require::command(&["openssl", "version"]));
    require!(require::command(&[PYTHON, "--version"]));
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.write("compose.yml", EXAMPLE);
    load_images(&laptop);

    let issuer = format!("http://{}:9000", laptop.hosts.address(1));
    laptop.write("provider.py", include_str!("identity_provider.py"));
    let _provider = laptop.spawn(1, &format!("exec {PYTHON} provider.py {issuer}"));
    laptop.until(&format!("curl -fsm 30 {issuer}/jwks_uri"));
    laptop.write(
        ".env",
        &format!(
            "SITE=wiki.test\nISSUER={issuer}\nCLIENT_ID=wiki\nEMAIL_DOMAIN=example.com\nREFRESH=1s\n"
        ),
    );
    laptop.ok("mkdir secrets; printf %s right >secrets/client-secret
        printf %s $(openssl rand -hex 16) >secrets/cookie-secret
        admin up");

    let is_sent_to_provider = format!(
        "{BROWSER} -H 'X-Auth-Request-User: ada' -o /dev/null -w '%{{redirect_url}}' {PAGE} | grep '^{issuer}/'"
    );
    laptop.until(&is_sent_to_provider);
    let page = laptop.until(&format!(
        "{BROWSER} -fL -H 'X-Auth-Request-Groups: forged' '{PAGE}?a=b'"
    ));
    assert!(page.contains("QUERY_STRING=a=b"), "{page}");
    assert!(
        page.contains("HTTP_X_AUTH_REQUEST_EMAIL=ada@example.com"),
        "{page}"
    );
    assert!(!page.contains("forged"), "{page}");

    // A renewal needs the refresh token that the one before has put into the cookie.
    laptop.until(&format!(
        "{BROWSER} -f {PAGE}; [ $(grep -c refresh_token grants) -ge 3 ]"
    ));
    let grants = laptop.ok("cat grants");
    assert!(!grants.contains("reused"), "{grants}");

    laptop.ok(&format!(
        "{BROWSER} https://wiki.test/oauth2/sign_out; {is_sent_to_provider}"
    ));
}
