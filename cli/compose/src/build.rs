//! A service's `build`, which becomes the arguments of a builder, and advice on its Dockerfile.
//!
//! It is read only when it is needed, so a mistake in it does not stop a deployment without `--build`.

mod order;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use muster_types::parse;

pub use self::order::{Builds, ordered};
use crate::{
    Findings, ProjectInputs, Stack, project::ContentVariables, stack::ContentSource, yaml::Node,
};

const DOCKERFILE_BYTES_MAX: u64 = 1 << 20;
/// Start of an additional context that is the image of a service.
const SERVICE_CONTEXT: &str = "service:";

#[derive(Clone, Debug)]
pub struct Build {
    pub(crate) node: Node,
    /// Whether the service names no image.
    pub is_required: bool,
}

/// What docker, podman and buildah take alike.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BuildCommand {
    /// A directory or a URL.
    pub context: String,
    pub flags: Vec<String>,
    pub inline_dockerfile: Option<String>,
    /// By their ids in the Dockerfile.
    pub secrets: Vec<(String, ContentSource)>,
    /// Empty for those of the nodes.
    pub platforms: Vec<String>,
    /// The full tags of the images that the build may use. Earlier builds of those must have finished.
    pub after: BTreeSet<String>,
}

impl Build {
    fn context(&self, dir: &Path) -> PathBuf {
        self.node
            .text_of("context")
            .map_or(dir, Path::new)
            .to_owned()
    }

    /// `dir` is that of the first Compose file, and `path` names the key in findings.
    pub fn command(
        &self,
        stack: &Stack,
        dir: &Path,
        path: &str,
        findings: &mut Findings,
    ) -> BuildCommand {
        let context = self.context(dir);
        let mut command = BuildCommand {
            context: context.display().to_string(),
            ..BuildCommand::default()
        };
        if self.node.as_map().is_none() {
            findings.error(
                self.node.at,
                path,
                "this is a list; write a directory, or keys such as context",
            );
        }
        for (key, node) in self
            .node
            .as_map()
            .into_iter()
            .flatten()
            .filter(|(key, node)| !key.starts_with("x-") && !node.is_null())
        {
            let flags = &mut command.flags;
            let path = format!("{path}.{key}");
            let flag = key.replace('_', "-");
            let items = || node.as_list().unwrap_or(std::slice::from_ref(node)).iter();
            let mut pairs = |flag: &str| {
                flags.extend(node.as_map().into_iter().flatten().map(|(name, value)| {
                    value.as_text().map_or_else(
                        || format!("--{flag}={name}"),
                        |value| format!("--{flag}={name}={value}"),
                    )
                }))
            };
            match (key.as_str(), node.as_text()) {
                ("context", Some(_)) => {}
                ("dockerfile", Some(file)) if context.is_absolute() => {
                    flags.push(format!("--file={}", context.join(file).display()))
                }
                ("dockerfile", Some(file)) => flags.push(format!("--file={file}")),
                ("dockerfile_inline", Some(text)) => {
                    command.inline_dockerfile = Some(text.to_owned())
                }
                ("target" | "network" | "shm_size", Some(value)) => {
                    flags.push(format!("--{flag}={value}"))
                }
                ("no_cache" | "pull", Some(value)) => {
                    flags.extend((parse::truth(value) == Ok(true)).then(|| format!("--{flag}")))
                }
                ("args", None) => pairs("build-arg"),
                ("labels", None) => pairs("label"),
                ("ssh", None) => pairs("ssh"),
                ("additional_contexts", None) => {
                    flags.extend(context_flags(node, stack, &path, findings))
                }
                ("cache_from" | "cache_to", _) => flags.extend(
                    items()
                        .filter_map(Node::as_text)
                        .map(|value| format!("--{flag}={value}")),
                ),
                ("platforms", _) => command
                    .platforms
                    .extend(items().filter_map(Node::as_text).map(str::to_owned)),
                ("secrets", _) => {
                    for item in items() {
                        let name = item
                            .as_text()
                            .or(item.text_of("source"))
                            .unwrap_or_default();
                        match stack.build_secrets.get(name) {
                            Some(source) => {
                                let id = item.text_of("target").unwrap_or(name);
                                command.secrets.push((id.to_owned(), source.clone()));
                            }
                            None => findings.error(
                                item.at,
                                &path,
                                "there is no such secret with a file or a variable that is set; \
                                 add it below secrets: at the top level, or set its variable",
                            ),
                        }
                    }
                }
                (_, _) => findings.warning(
                    node.key,
                    &path,
                    "this has no effect: muster does not pass it to the builder",
                ),
            }
        }
        command
    }

    fn dockerfile_names(&self) -> Vec<&str> {
        let named = self.node.text_of("dockerfile");
        named.map_or(vec!["Dockerfile", "Containerfile"], |file| vec![file])
    }

    /// Returns the content of the Dockerfile, or `None` if it cannot be read.
    fn dockerfile(&self, dir: &Path, inputs: &dyn ProjectInputs) -> Option<String> {
        let read = |file: &str| {
            let bytes = inputs.read(&self.context(dir).join(file), DOCKERFILE_BYTES_MAX);
            parse::decode(&bytes.ok()?).ok()
        };
        let inline = self.node.text_of("dockerfile_inline").map(str::to_owned);
        inline.or_else(|| self.dockerfile_names().into_iter().find_map(read))
    }

    /// Returns the images in the `FROM` lines of the Dockerfile, or `None` if it cannot be read.
    fn bases(&self, dir: &Path, inputs: &dyn ProjectInputs) -> Option<BTreeSet<String>> {
        Some(bases(&self.dockerfile(dir, inputs)?, self.node.get("args")))
    }

    /// Returns whether the build may use images that [`Self::bases`] does not name.
    fn may_use_other_images(&self, dir: &Path, inputs: &dyn ProjectInputs) -> bool {
        let Some(text) = self.dockerfile(dir, inputs) else {
            return true;
        };
        let bases = bases(&text, self.node.get("args"));
        self.node.get("additional_contexts").is_some()
            || bases.iter().any(|base| base.contains('$'))
            || reads_from_image(&text)
    }

    /// Returns the keys of the services whose images are additional contexts.
    fn context_services(&self) -> impl Iterator<Item = &str> {
        let contexts = self.node.get("additional_contexts").and_then(Node::as_map);
        let contexts = contexts.into_iter().flatten();
        contexts.filter_map(|(_, node)| node.as_text()?.strip_prefix(SERVICE_CONTEXT))
    }

    /// Reads the Dockerfile, unless the context is a URL.
    pub fn advise(
        &self,
        dir: &Path,
        path: &str,
        inputs: &dyn ProjectInputs,
        findings: &mut Findings,
    ) {
        let context = self.context(dir);
        let at = self.node.key;
        if !context.is_absolute() {
            return;
        }
        let files = self.dockerfile_names();
        let Some(bases) = self.bases(dir, inputs) else {
            let text = format!(
                "{} cannot be read, so a build would fail; check context and dockerfile",
                findings.name(&context.join(files[0]))
            );
            return findings.warning(at, path, text);
        };
        let contexts = self.node.get("additional_contexts");
        let is_unpinned = |image: &&String| {
            contexts.is_none_or(|all| all.get(image).is_none())
                && parse::image(image).is_ok_and(|reference| reference.is_unpinned())
        };
        for image in bases.iter().filter(is_unpinned) {
            findings.advice(
                at,
                None,
                path,
                format!(
                    "the base image {image} names no version, so two builds can differ; name one \
                     in FROM"
                ),
            );
        }
        let ignores = [
            ".dockerignore",
            ".containerignore",
            &format!("{}.dockerignore", files[0]),
        ];
        if ignores.iter().all(|name| {
            inputs
                .read(&context.join(name), DOCKERFILE_BYTES_MAX)
                .is_err()
        }) {
            findings.advice(
                at,
                None,
                path,
                "the context has no .dockerignore, so .git and secrets can get into the image; \
                 add one",
            );
        }
    }
}

/// Builders know no services, so each gets the name of its image.
fn context_flags(
    contexts: &Node,
    stack: &Stack,
    path: &str,
    findings: &mut Findings,
) -> Vec<String> {
    let mut flags = Vec::new();
    for (name, node) in contexts.as_map().into_iter().flatten() {
        let text = node.as_text().unwrap_or_default();
        let key = text.strip_prefix(SERVICE_CONTEXT);
        match key.map(|key| stack.services.get(key).ok_or(key)) {
            None => flags.push(format!("--build-context={name}={text}")),
            Some(Ok(service)) => {
                let image = &service.spec.task.container.image;
                flags.push(format!("--build-context={name}=docker-image://{image}"));
            }
            Some(Err(key)) => {
                let text = format!("there is no service {key}; add it, or choose its profile");
                findings.error(node.at, path, text);
            }
        }
    }
    flags
}

/// Returns the keys of the secrets that the services name, or else their mappings at the key `below`.
pub(crate) fn secret_keys(root: &Node, below: Option<&str>) -> BTreeSet<String> {
    let services = root.get("services").and_then(Node::as_map);
    let lists = services.into_iter().flatten().filter_map(|(_, service)| {
        let user = below.map_or(Some(service), |key| service.get(key))?;
        let list = user.get("secrets")?;
        Some(list.as_list().unwrap_or(std::slice::from_ref(list)))
    });
    let keys = lists
        .flatten()
        .filter_map(|item| item.as_text().or(item.text_of("source")));
    keys.map(str::to_owned).collect()
}

/// Returns the secrets of the builds that have a file, or a variable of the project.
pub(crate) fn secrets(root: &Node, values: &ContentVariables) -> BTreeMap<String, ContentSource> {
    let source = |key: &str| {
        let node = root.get("secrets")?.get(key)?;
        if let Some(file) = node.text_of("file") {
            return Some(ContentSource::Path(file.into()));
        }
        let value = values.get(&format!("secrets.{key}"), node.text_of("environment")?)?;
        Some(ContentSource::Bytes(value.as_bytes().to_vec()))
    };
    let keys = secret_keys(root, Some("build")).into_iter();
    keys.filter_map(|key| source(&key).map(|source| (key, source)))
        .collect()
}

/// Returns the base images that a Dockerfile names. `given` has the build arguments of the Compose file.
fn bases(dockerfile: &str, given: Option<&Node>) -> BTreeSet<String> {
    let mut stages = BTreeSet::from(["scratch".to_owned()]);
    let mut arguments = BTreeMap::new();
    let mut base_images = BTreeSet::new();
    let joined = dockerfile.replace("\r\n", "\n").replace("\\\n", " ");
    for line in joined.lines() {
        let words: Vec<_> = line
            .split_whitespace()
            .filter(|word| !word.starts_with("--"))
            .collect();
        match words[..] {
            [verb, argument] if verb.eq_ignore_ascii_case("ARG") => {
                let (name, default) = argument.split_once('=').unwrap_or((argument, "$"));
                arguments.entry(name).or_insert(
                    given
                        .and_then(|all| all.text_of(name))
                        .unwrap_or(default.trim_matches(['"', '\''])),
                );
            }
            [verb, image] | [verb, image, "AS" | "as" | "As", _]
                if verb.eq_ignore_ascii_case("FROM") =>
            {
                let filled = image.split_once('$').and_then(|(start, name)| {
                    Some(format!(
                        "{start}{}",
                        arguments.get(name.trim_matches(['{', '}']))?
                    ))
                });
                let image = filled.unwrap_or_else(|| image.to_owned());
                if !stages.contains(&image.to_ascii_lowercase()) {
                    base_images.insert(image);
                }
                stages.extend(words.get(3).map(|stage| stage.to_ascii_lowercase()));
            }
            _ => {}
        }
    }
    base_images
}

/// Returns whether `COPY --from` or `RUN --mount` names something other than a stage of the Dockerfile.
fn reads_from_image(dockerfile: &str) -> bool {
    let text = dockerfile.to_ascii_lowercase();
    let words: Vec<&str> = text.split_whitespace().collect();
    let mut stages = BTreeSet::new();
    for pair in words.windows(2) {
        if pair[0] == "as" {
            stages.insert(pair[1]);
        }
    }
    text.split("from=").skip(1).any(|rest| {
        let source = rest.split([' ', '\t', '\r', '\n', ',']).next();
        source.is_some_and(|source| !stages.contains(source) && source.parse::<u32>().is_err())
    })
}

/// The positions in the files do not count.
impl PartialEq for Build {
    fn eq(&self, other: &Self) -> bool {
        let command = |build: &Self| {
            build.command(
                &Stack::default(),
                Path::new(""),
                "",
                &mut Findings::default(),
            )
        };
        self.is_required == other.is_required && command(self) == command(other)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn base_images_are_found_and_stages_are_not() {
        let text = "ARG TAG=latest\r\nFROM --platform=x node:${TAG} AS Build\r\nfrom \\\r\n \
                    debian\nFROM build\nFROM scratch\nFROM a:1\nFROM $X\nfrom os import path\n# \
                    FROM b";
        assert_eq!(
            super::bases(text, None).into_iter().collect::<Vec<_>>(),
            ["$X", "a:1", "debian", "node:latest"]
        );
    }
}
