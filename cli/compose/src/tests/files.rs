//! Files as people save them, and mistakes in their syntax.

use expect_test::expect;

use super::FakeInputs;

const TEXT: &str = "# Größe\nservices:\n  web:\n    image: nginx:1.29\n    environment:\n      A: \
                    |\n        zwölf\n        Boxkämpfer\n";

#[test]
fn every_unicode_encoding_and_line_end_gives_the_same_stack() {
    let (expected, _) = FakeInputs::of(TEXT).stack();
    assert_eq!(
        expected.services["web"].spec.task.container.env,
        ["A=zwölf\nBoxkämpfer\n"]
    );
    let windows = TEXT.replace('\n', "\r\n");
    let marked = format!("\u{feff}{windows}");
    let utf16 = |to_bytes: fn(u16) -> [u8; 2]| {
        marked
            .encode_utf16()
            .flat_map(to_bytes)
            .collect::<Vec<u8>>()
    };
    let spaces = TEXT.replace("web:\n", "web:   \t\n");
    for bytes in [
        windows.clone().into_bytes(),
        marked.clone().into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        spaces.into_bytes(),
    ] {
        let (stack, findings) = FakeInputs::default().bytes("compose.yml", &bytes).stack();
        assert_eq!((stack, findings.list()), (expected.clone(), Vec::new()));
    }
}

#[test]
fn broken_files_name_the_cause() {
    let service = "services:\n  web:\n    image: nginx:1.29\n";
    let mut said = Vec::new();
    for text in [
        "services:\n\tweb:\n\t\timage: nginx\n".to_owned(),
        format!("{service}    hostname: {{{{.Node.Hostname}}}}\n"),
        format!("{service}    hostname: *.example.com\n"),
        format!("{service}    hostname: @x\n"),
        format!("{service}    volumes: [\"C:\\data:/data\"]\n"),
        format!("{service}    command: echo a: b\n"),
        format!("{service}    command: \"a\" b\n"),
        format!("{service}   user: me\n"),
        format!("{service}    user: 'me\n"),
        "services:\u{a0}\n  web:\n    image: app:1\n".to_owned(),
        format!("{service}    command: [a, b\n"),
        format!("{service}    image: twice\n  web: {{image: again}}\n    <<: *gone\n"),
        format!("{service}    <<: *gone\n    user: *away\n"),
        "- a\n- b\n".to_owned(),
        "services\n".to_owned(),
        String::new(),
        "web:\n  image: nginx:1\n".to_owned(),
        "services: [web]\n".to_owned(),
    ] {
        said.push(FakeInputs::of(&text).says());
    }
    let latin = FakeInputs::default().bytes(
        "compose.yml",
        b"services:\n  web:\n    image: app:1 # Gr\xf6\xdfe\n",
    );
    said.push(latin.says());
    said.push(FakeInputs::default().says());
    expect![[r#"
        compose.yml:2:1: error: the line is indented with a tab, which YAML does not allow; use spaces
        --
        compose.yml:4:16: error: a bracket or brace begins a list or a mapping, which cannot be a name; put the value in quotes, like '{{.Task.Slot}}'
        --
        compose.yml:4:15: error: the value begins with *, which stands for an anchor, but no anchor above has this name; define it, or put the value in quotes if it is a string
        --
        compose.yml:4:15: error: a value cannot begin with @ in YAML; put the value in quotes
        --
        compose.yml:4:15: error: a backslash in double quotes begins an escape, and this one does not exist; use single quotes
        --
        compose.yml:4:14: error: the value contains a colon and a space, which begin another value in YAML; put the value in quotes
        --
        compose.yml:4:14: error: there is text after the closing quote; put the whole value in quotes
        --
        compose.yml:4:4: error: the line does not fit to the lines above it (3 spaces of indentation); give keys of the same mapping the same indentation
        --
        compose.yml:4:11: error: a quote is not closed; add another one where the value ends
        --
        compose.yml:1:10: error: there is a no-break space, which is no space in YAML; type a space instead
        --
        compose.yml:4:14: error: the bracket [ is not closed; close it
        --
        compose.yml:4:5: error: the key image is there twice, first in line 3; join the two, or remove one
        compose.yml:5:3: error: the key web is there twice, first in line 2; join the two, or remove one
        compose.yml:6:5: error: the line does not fit to the lines above it (4 spaces of indentation); give keys of the same mapping the same indentation
        --
        compose.yml:4:9: error: the value begins with *, which stands for an anchor, but no anchor above has this name; define it, or put the value in quotes if it is a string
        compose.yml:5:11: error: the value begins with *, which stands for an anchor, but no anchor above has this name; define it, or put the value in quotes if it is a string
        --
        compose.yml:1:1: error: the file is a list and no Compose file; it begins with services:
        --
        compose.yml:1:1: error: the file is a single value and no Compose file; it begins with services:
        --
        compose.yml: error: the file has no services; add one below services:
        --
        compose.yml:1:1: error: web: there is no such key; write services: above it, and indent it below
        --
        compose.yml:1:11: error: services: it is a list, but has to be a mapping; write name: value below it
        --
        compose.yml:3:1: error: it is not UTF-8 text; save the file as UTF-8
        --
        error: cannot read compose.yml: entity not found; check the path"#]].assert_eq(&said.join("\n--\n"));
}
