//! Loads a project: its files with everything that they include and extend, merged into one tree.

mod discovery;
mod empty;
mod environment;
mod extends;
mod include;
mod source;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use muster_types::parse::QuotedInput;

pub use self::include::NamedInclude;
use crate::{
    ProjectInputs,
    canonical::FileContext,
    finding::{Findings, Location},
    merge::{self, MergeContext, merge},
    similar::nearest,
    variables::Variables,
    yaml::{Map, Node, SizeBudget, Value},
};

/// Maximum number of files in a project, including those that are read repeatedly.
const FILES_MAX: usize = 200;
/// Maximum size of all Compose files together.
const BYTES_MAX: u64 = 8 << 20;

const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// Place of the files that the command line names. They start at the caller's directory.
const COMMAND_LINE: Location = Location {
    file: u16::MAX,
    line: 0,
    column: 0,
};

/// The tool whose meaning a file has where the two differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// `docker stack deploy`.
    #[default]
    Swarm,
    /// `docker compose up`.
    Compose,
}

/// Files and settings of a command line.
#[derive(Clone, Debug, Default)]
pub struct LoadRequest {
    pub dialect: Dialect,
    /// Later files are merged over earlier ones. `-` is the standard input. Without any, they are searched for.
    pub files: Vec<PathBuf>,
    /// They take the place of `.env` in the project's directory.
    pub env_files: Vec<PathBuf>,
    /// Profiles in addition to those of the variable `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// Name of the stack, if the command line has one.
    pub name: Option<String>,
}

/// The merged files, with variables replaced and all keys in their long form.
#[derive(Clone, Debug)]
pub struct Project {
    pub root: Node,
    /// The services that `profiles` leaves out.
    pub inactive: Map,
    pub dialect: Dialect,
    /// The project's directory.
    pub origin: FileContext,
    /// The name by Compose's rules. It is empty if they leave nothing of it.
    pub compose_name: String,
    /// The included projects with a name. It is empty unless this project has its name from its directory.
    pub named_includes: Vec<NamedInclude>,
    pub(crate) values: ContentVariables,
    /// Keys of the secrets that builds use, also those of other profiles, and that no service mounts.
    pub(crate) build_only: BTreeSet<String>,
}

/// Variables that secrets and configs take their content from. The key is the path of the secret or
/// config with the name of the variable, because an included project has variables of its own.
#[derive(Clone, Default)]
pub(crate) struct ContentVariables(BTreeMap<(String, String), String>);

/// Shows no values, because they are passwords.
impl fmt::Debug for ContentVariables {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.0.keys()).finish()
    }
}

impl ContentVariables {
    /// Returns the value of a variable for the secret or config at `path`.
    pub(crate) fn get(&self, path: &str, variable: &str) -> Option<&str> {
        let key = (path.to_owned(), variable.to_owned());
        self.0.get(&key).map(String::as_str)
    }

    /// Adds the variables that the secrets and configs of a project name.
    fn add(&mut self, root: &Node, variables: &Variables<'_>) {
        for top in ["secrets", "configs"] {
            let entries = root.get(top).and_then(Node::as_map).into_iter().flatten();
            for (name, node) in entries {
                if let Some(variable) = node.text_of("environment")
                    && let Some(value) = variables.get(variable)
                {
                    let key = (format!("{top}.{name}"), variable.to_owned());
                    self.0.insert(key, value);
                }
            }
        }
    }
}

struct ProjectLoader<'a> {
    outside: &'a dyn ProjectInputs,
    dialect: Dialect,
    findings: &'a mut Findings,
    budget: SizeBudget,
    files_left: usize,
    bytes_left: u64,
    home: Option<PathBuf>,
    values: ContentVariables,
    included: environment::IncludedVariables<'a>,
    included_settings: include::IncludedSettings,
    /// Files that are being included or extended, to find cycles.
    open: Vec<PathBuf>,
}

/// A set of files with the directory and the variables that they share.
struct ProjectScope<'a> {
    dir: PathBuf,
    variables: Variables<'a>,
}

impl Project {
    /// Loads everything. Mistakes are in `findings`, and the project has what could be read.
    pub fn load(
        request: &LoadRequest,
        outside: &dyn ProjectInputs,
        findings: &mut Findings,
    ) -> Self {
        let project = Self::load_as(request, None, outside, findings);
        let is_repeatable = request.files.iter().all(|path| path.as_os_str() != "-");
        if request.dialect == Dialect::Swarm || project.name().is_none() || !is_repeatable {
            return project;
        }
        // The name in the files is also the value of one of their variables.
        *findings = Findings::default();
        Self::load_as(request, Some(&project.compose_name), outside, findings)
    }

    fn load_as(
        request: &LoadRequest,
        name: Option<&str>,
        outside: &dyn ProjectInputs,
        findings: &mut Findings,
    ) -> Self {
        let mut loader = ProjectLoader {
            outside,
            dialect: request.dialect,
            findings,
            budget: SizeBudget::default(),
            files_left: FILES_MAX,
            bytes_left: BYTES_MAX,
            home: outside.variable("HOME").map(PathBuf::from),
            values: ContentVariables::default(),
            included: environment::IncludedVariables::default(),
            included_settings: include::IncludedSettings::default(),
            open: Vec::new(),
        };
        let here = outside.dir().unwrap_or_else(|_| PathBuf::from("/"));
        loader.findings.begin_in(&here);
        let (files, mut scope) = loader.discover(request, &here);
        let origin = loader.origin(&loader.origin(&scope.dir, false).path("."), false);
        let chosen = request
            .name
            .clone()
            .or_else(|| scope.variables.get(NAME_VARIABLE));
        let of_dir = origin.dir.file_name().unwrap_or_default().to_string_lossy();
        let of_dir = match request.dialect {
            Dialect::Swarm => of_dir.to_lowercase(),
            Dialect::Compose => discovery::normalized(&of_dir),
        };
        scope.variables.add(NAME_VARIABLE, name.unwrap_or(&of_dir));
        let files: Vec<_> = files.into_iter().map(|path| (path, COMMAND_LINE)).collect();
        let mut root = loader.files(&files, &scope);
        merge::settle(&mut root);
        empty::remove(&mut root);
        loader.included_settings.check(&root, loader.findings);
        let mut build_only = crate::build::secret_keys(&root, Some("build"));
        let profiles = profiles(request, &scope.variables);
        if request.dialect == Dialect::Compose {
            check_profiles(&root, &request.profiles, loader.findings);
        }
        let inactive = leave_out(&mut root, &profiles);
        let mounted = crate::build::secret_keys(&root, None);
        build_only.retain(|key| !mounted.contains(key));
        let included = &loader.included;
        let mut files =
            environment::EnvFileReader::new(outside, &scope.variables, included, loader.findings);
        services(&mut root).for_each(|service| files.fill(service));
        loader.values.add(&root, &scope.variables);
        let written = root.text_of("name").map(discovery::normalized);
        let declared_name = chosen
            .into_iter()
            .chain(written)
            .find(|name| !name.is_empty());
        let (compose_name, named_includes) = match declared_name {
            Some(name) => (name, Vec::new()),
            None => (of_dir, loader.included_settings.named),
        };
        Self {
            compose_name,
            named_includes,
            root,
            inactive,
            dialect: request.dialect,
            origin,
            values: loader.values,
            build_only,
        }
    }

    /// Returns the `name` of the files.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.root.text_of("name")
    }

    /// Returns a service of the files by its key.
    pub(crate) fn service(&self, key: &str) -> Option<&Node> {
        self.root.get("services")?.get(key)
    }
}

fn services(root: &mut Node) -> impl Iterator<Item = &mut Map> {
    let services = root
        .as_map_mut()
        .and_then(|root| root.get_mut("services"))
        .and_then(Node::as_map_mut);
    services
        .into_iter()
        .flat_map(Map::values_mut)
        .filter_map(Node::as_map_mut)
}

fn is_true(text: Option<String>) -> bool {
    text.is_some_and(|text| matches!(text.to_ascii_lowercase().as_str(), "1" | "true" | "yes"))
}

fn profiles(request: &LoadRequest, variables: &Variables<'_>) -> Vec<String> {
    let from_variable = variables.get("COMPOSE_PROFILES").unwrap_or_default();
    let split = from_variable.split(',').map(|name| name.trim().to_owned());
    request
        .profiles
        .iter()
        .cloned()
        .chain(split)
        .filter(|name| !name.is_empty())
        .collect()
}

/// Warns of a profile that starts nothing.
fn check_profiles(root: &Node, chosen: &[String], findings: &mut Findings) {
    let services = root
        .get("services")
        .and_then(Node::as_map)
        .into_iter()
        .flat_map(Map::values);
    let lists = services.filter_map(|service| service.get("profiles")?.as_list());
    let known: BTreeSet<_> = lists.flatten().filter_map(Node::as_text).collect();
    for name in chosen {
        if name == "*" || name.is_empty() || known.contains(name.as_str()) || findings.has_errors()
        {
            continue;
        }
        let next = nearest(name, known.iter().copied())
            .map_or("check its name".to_owned(), |near| {
                format!("did you mean {}?", QuotedInput(near))
            });
        findings.warning(
            COMMAND_LINE,
            "",
            format!("no service has the profile {}; {next}", QuotedInput(name)),
        );
    }
}

/// Removes services that belong to other profiles, and returns them.
fn leave_out(root: &mut Node, profiles: &[String]) -> Map {
    let mut inactive = Map::new();
    let Some(services) = root
        .as_map_mut()
        .and_then(|root| root.get_mut("services"))
        .and_then(Node::as_map_mut)
    else {
        return inactive;
    };
    services.retain(|name, service| {
        let wanted = match service.get("profiles").map(|node| &node.value) {
            Some(Value::List(list)) if !list.is_empty() => {
                list.iter().filter_map(Node::as_text).any(|profile| {
                    profiles
                        .iter()
                        .any(|active| active == profile || active == "*")
                })
            }
            _ => true,
        };
        if !wanted {
            inactive.insert(name.clone(), service.clone());
        }
        wanted
    });
    inactive
}

impl<'a> ProjectLoader<'a> {
    fn dotenv(&mut self, dir: &Path, variables: &mut Variables<'a>) {
        let path = dir.join(".env");
        // Python projects have a directory of this name. A file that is unreadable may choose the name of the stack.
        let is_absent = |error: std::io::Error| {
            self.dialect == Dialect::Swarm
                || matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory)
        };
        if !self.outside.read(&path, 1).is_err_and(is_absent) {
            variables.add_files([path.as_path()], COMMAND_LINE, self.findings);
        }
    }

    /// Reads files, merges them in order over what they include, and resolves `extends`.
    fn files(&mut self, files: &[(PathBuf, Location)], scope: &ProjectScope<'a>) -> Node {
        let mut merged = Node::new(Location::default(), Value::Map(Map::new()));
        for (path, location) in files {
            for document in self.source(path, *location, scope) {
                merged = merge(merged, document, MergeContext::Root);
            }
        }
        let includes = merged.as_map_mut().and_then(|root| root.remove("include"));
        if let Some(includes) = includes {
            let mut included = Node::new(Location::default(), Value::Map(Map::new()));
            for part in self.include(includes, scope) {
                included = merge(included, part, MergeContext::Root);
            }
            merged = merge(included, merged, MergeContext::Root);
        }
        let here = self.outside.dir().unwrap_or_default();
        let dir = if files.iter().any(|(_, location)| *location == COMMAND_LINE) {
            &here
        } else {
            &scope.dir
        };
        let origin = self.origin(dir, false);
        let own: Vec<PathBuf> = files
            .iter()
            .map(|(path, _)| origin.path(&path.to_string_lossy()))
            .collect();
        self.extend(&mut merged, scope, &own);
        merged
    }

    /// Does the work for a file, unless the file is already being read.
    fn enter<T>(
        &mut self,
        path: &Path,
        at: Location,
        work: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        let path = self
            .origin(Path::new("/"), false)
            .path(&path.to_string_lossy());
        if let Some(first) = self.open.iter().position(|open| *open == path) {
            let chain = self.open[first..].iter().chain([&path]);
            let chain: Vec<String> = chain.map(|path| self.findings.name(path)).collect();
            let text = format!(
                "the files include each other: {}; remove one of the steps",
                chain.join(" -> ")
            );
            self.findings.error(at, "", text);
            return None;
        }
        self.open.push(path);
        let done = work(self);
        self.open.pop();
        Some(done)
    }

    fn origin(&self, dir: &Path, is_versioned: bool) -> FileContext {
        FileContext {
            dir: dir.to_path_buf(),
            home: self.home.clone(),
            is_versioned,
            dialect: self.dialect,
        }
    }
}
