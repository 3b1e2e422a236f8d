//! Loads a project: its Compose files, with everything that they include and extend, merged into one YAML tree.
//!
//! All commands that read Compose files begin with [`Project::load`]. `discovery` finds the files, and `source` reads
//! each of them, replaces its variables, and writes its keys in their long form. The files are then merged in order.
//! `include` and `extends` are resolved in each file in the dialect of Compose, and after merging in that of Swarm. At
//! last, the services of inactive profiles are set aside, and `environment` reads the env files of the others.
//!
//! Loading never fails. Every mistake becomes a finding, and the project has whatever could be read. All access to
//! files and variables goes through [`ProjectInputs`]. The number and the size of the files are limited, one
//! [`SizeBudget`] limits what they expand to, and cycles among them are reported. So loading ends for any input.

mod discovery;
mod empty;
mod environment;
mod extends;
mod include;
mod portability;
pub mod selection;
mod source;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use muster_types::parse::QuotedInput;

pub use self::include::{NameOrigin, NamedInclude};
use self::selection::{SelectedKeys, ServiceSelection};
use crate::{
    ProjectInputs,
    canonical::{self, FileContext},
    finding::{Findings, Location},
    merge::{self, MergeContext, MergeHistory, merge},
    similar::nearest,
    variables::{NAME_VARIABLE, Variables},
    yaml::{Map, MergeTag, Node, SizeBudget, Value},
};

/// Maximum number of files in a project, including those that are read repeatedly.
const FILES_MAX: usize = 200;
/// Maximum size of all Compose files together.
const BYTES_MAX: u64 = 8 << 20;

/// The location that stands for the command line. A relative path with this location starts at the caller's directory,
/// and not at the project's.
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
    /// Files with variables, which are read instead of `.env` in the project's directory.
    pub env_files: Vec<PathBuf>,
    /// Profiles that replace those of the variable `COMPOSE_PROFILES`. In the dialect of Swarm, both apply.
    pub profiles: Vec<String>,
    pub selection: ServiceSelection,
    /// Name of the stack, if the command line has one.
    pub name: Option<String>,
    /// The project's directory, in place of that of the first file. The search for the files begins there too.
    pub project_dir: Option<PathBuf>,
}

/// The merged files, with variables replaced and all keys in their long form.
#[derive(Clone, Debug)]
pub struct Project {
    pub root: Node,
    /// The services that `profiles` leaves out.
    pub inactive: Map,
    pub selected: SelectedKeys,
    pub dialect: Dialect,
    /// The project's directory.
    pub origin: FileContext,
    /// The project's name by the rules of Docker Compose. It is empty if the directory's name has no allowed character.
    pub compose_name: String,
    /// The other names that version 0.3 may have given this project's stack.
    pub named_includes: Vec<NamedInclude>,
    /// The project's own Compose files and variable files were found and parsed. If not, they may have another name
    /// for it.
    pub is_complete: bool,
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
    fn add(
        &mut self,
        root: &Node,
        variables: &Variables<'_>,
        budget: &mut SizeBudget,
        findings: &mut Findings,
    ) {
        for section in ["secrets", "configs"] {
            let entries = root
                .get(section)
                .and_then(Node::as_map)
                .into_iter()
                .flatten();
            for (name, node) in entries {
                if let Some(variable) = node.text_of("environment")
                    && !budget.is_exceeded()
                    && let Some(value) = variables.get(variable)
                    && budget.take_for_expansion(0, value.len(), node.at, findings)
                {
                    let key = (format!("{section}.{name}"), variable.to_owned());
                    self.0.insert(key, value);
                }
            }
        }
    }
}

/// The state of loading one project, including the projects that it includes. The submodules add its methods.
struct ProjectLoader<'a> {
    inputs: &'a dyn ProjectInputs,
    dialect: Dialect,
    findings: &'a mut Findings,
    /// Limits how large anchors, variables, env files and `extends` can make the tree.
    budget: SizeBudget,
    /// What remains of [`FILES_MAX`].
    files_left: usize,
    /// What remains of [`BYTES_MAX`].
    bytes_left: u64,
    home: Option<PathBuf>,
    /// The name of the project's directory, in the dialect of Compose and unless the caller has chosen a name.
    directory_name: Option<String>,
    /// The name that version 0.3 read in a `name` with the variable `COMPOSE_PROJECT_NAME`.
    former_name: Option<String>,
    content_variables: ContentVariables,
    included_variables: environment::IncludedVariables<'a>,
    /// The variables of the main project, from its first `include` on.
    main_variables: Option<Variables<'a>>,
    included_settings: include::IncludedSettings,
    merge_history: MergeHistory,
    /// The chain of files that are being included or extended, from the outermost one. It shows cycles.
    open_files: Vec<PathBuf>,
    /// See [`Project::is_complete`].
    is_complete: bool,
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
        inputs: &dyn ProjectInputs,
        findings: &mut Findings,
    ) -> Self {
        let mut project = Self::load_as(request, None, inputs, findings);
        // The standard input cannot be read a second time.
        let is_repeatable = request.files.iter().all(|path| path.as_os_str() != "-");
        if request.dialect == Dialect::Swarm || !is_repeatable {
            return project;
        }
        if project.name().is_some() {
            // The files can use their own `name` as the variable `COMPOSE_PROJECT_NAME`. It is known only now, so they
            // are loaded again.
            *findings = Findings::default();
            project = Self::load_as(request, Some(&project.compose_name), inputs, findings);
        }
        if inputs.variable(discovery::ENV_FILES_VARIABLE).is_some() {
            let former_inputs = discovery::WithoutEnvFiles(inputs);
            let former = Self::load_as(request, None, &former_inputs, &mut Findings::default());
            if former.compose_name != project.compose_name {
                let former_name =
                    NamedInclude::of_project(former.compose_name, NameOrigin::DefaultEnvFile);
                project.named_includes.push(former_name);
            }
        }
        project
    }

    /// Loads the project once. `name` is the name that an earlier pass has found in the files.
    fn load_as(
        request: &LoadRequest,
        name: Option<&str>,
        inputs: &dyn ProjectInputs,
        findings: &mut Findings,
    ) -> Self {
        let mut loader = ProjectLoader {
            inputs,
            dialect: request.dialect,
            findings,
            budget: SizeBudget::default(),
            files_left: FILES_MAX,
            bytes_left: BYTES_MAX,
            home: inputs.variable("HOME").map(PathBuf::from),
            directory_name: None,
            former_name: None,
            content_variables: ContentVariables::default(),
            included_variables: environment::IncludedVariables::default(),
            main_variables: None,
            included_settings: include::IncludedSettings::default(),
            merge_history: MergeHistory::default(),
            open_files: Vec::new(),
            is_complete: true,
        };
        let working_dir = inputs.dir().unwrap_or_else(|_| PathBuf::from("/"));
        loader.findings.begin_in(&working_dir);
        let (files, mut scope) = loader.discover(request, &working_dir);
        loader.is_complete = !loader.findings.has_errors();
        // This resolves `.` and `..` in the project's directory.
        let project_dir = loader.origin(&scope.dir, false).path(".");
        let origin = loader.origin(&project_dir, false);
        let chosen_name = request
            .name
            .clone()
            .or_else(|| scope.variables.get(NAME_VARIABLE))
            .filter(|name| !name.is_empty());
        let dir_name = origin.dir.file_name().unwrap_or_default().to_string_lossy();
        let default_name = match request.dialect {
            Dialect::Swarm => dir_name.to_lowercase(),
            Dialect::Compose => discovery::normalized(&dir_name),
        };
        match request.dialect {
            Dialect::Swarm => scope.variables.add(NAME_VARIABLE, &default_name),
            Dialect::Compose => {
                let name = chosen_name.as_deref().or(name).unwrap_or(&default_name);
                scope.variables.project_name = Some(name.to_owned());
                loader.directory_name = chosen_name.is_none().then(|| default_name.clone());
            }
        }

        let files: Vec<_> = files.into_iter().map(|path| (path, COMMAND_LINE)).collect();
        let mut root = loader.load_files(&files, &scope);
        merge::settle(&mut root);
        if request.dialect == Dialect::Compose {
            merge::remove_duplicates(&mut root, MergeContext::Root, "", loader.findings);
            portability::check_name(chosen_name.as_deref(), &root, loader.findings);
        }
        empty::remove(&mut root);
        loader.included_settings.check(&root, loader.findings);

        let name_in_files = root.text_of("name").map(discovery::normalized);
        let (compose_name, named_includes) = match (chosen_name, name_in_files) {
            (Some(name), _) => (name, Vec::new()),
            (None, Some(name)) if !name.is_empty() => {
                let former_name = loader
                    .former_name
                    .filter(|former_name| *former_name != name)
                    .map(|former_name| {
                        NamedInclude::of_project(former_name, NameOrigin::Directory)
                    });
                (name, former_name.into_iter().collect())
            }
            (None, Some(_) | None) => (default_name, loader.included_settings.named),
        };

        // The secrets of builds are collected before the inactive services leave the tree, and the mounted ones after.
        let mut build_only = crate::build::secret_keys(&root, Some("build"));
        let named_keys = request
            .selection
            .named_keys(&root, &compose_name, loader.findings);
        let mut profiles = active_profiles(request, &scope.variables);
        profiles.extend(selection::profiles_of(&root, &named_keys));
        if request.dialect == Dialect::Compose {
            check_profiles(&root, &request.profiles, loader.findings);
        }
        let inactive = remove_inactive_services(&mut root, &profiles);
        let selected = request.selection.apply(&mut root, named_keys);
        reject_cut_commands(&mut root, &selected, loader.findings);
        let mounted_secrets = crate::build::secret_keys(&root, None);
        build_only.retain(|key| !mounted_secrets.contains(key));

        let mut env_file_reader = environment::EnvFileReader::new(
            inputs,
            request.dialect,
            &scope.variables,
            &loader.included_variables,
            &mut loader.budget,
            loader.findings,
        );
        for service in services(&mut root) {
            env_file_reader.fill(service);
        }
        loader
            .content_variables
            .add(&root, &scope.variables, &mut loader.budget, loader.findings);
        // The services are only partly expanded, so further findings about them would mislead.
        if loader.budget.is_exceeded()
            && let Some(services) = services_map(&mut root)
        {
            services.clear();
        }

        Self {
            compose_name,
            named_includes,
            is_complete: loader.is_complete && !loader.budget.is_exceeded(),
            root,
            inactive,
            selected,
            dialect: request.dialect,
            origin,
            values: loader.content_variables,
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

/// Returns the top-level mapping `services`.
fn services_map(root: &mut Node) -> Option<&mut Map> {
    root.as_map_mut()?.get_mut("services")?.as_map_mut()
}

/// Returns the keys and values of each service.
fn services(root: &mut Node) -> impl Iterator<Item = &mut Map> {
    services_map(root)
        .into_iter()
        .flat_map(Map::values_mut)
        .filter_map(Node::as_map_mut)
}

/// Reports the commands of selected services that Docker Compose would cut short.
fn reject_cut_commands(root: &mut Node, selected: &SelectedKeys, findings: &mut Findings) {
    for (key, service) in services_map(root).into_iter().flatten() {
        if let Some(service) = service.as_map_mut() {
            let is_deployed = !selected.unselected.contains(key);
            canonical::reject_cut_commands(
                service,
                &format!("services.{key}"),
                is_deployed,
                findings,
            );
        }
    }
}

/// Returns the profiles of the command line and of `COMPOSE_PROFILES`.
fn active_profiles(request: &LoadRequest, variables: &Variables<'_>) -> Vec<String> {
    let mut profiles = request.profiles.clone();
    if profiles.is_empty() || request.dialect == Dialect::Swarm {
        let from_variable = variables.get("COMPOSE_PROFILES").unwrap_or_default();
        profiles.extend(from_variable.split(',').map(|name| name.trim().to_owned()));
    }
    profiles.retain(|name| !name.is_empty());
    profiles
}

/// Warns of each chosen profile that no service has.
fn check_profiles(root: &Node, chosen: &[String], findings: &mut Findings) {
    let services = root
        .get("services")
        .and_then(Node::as_map)
        .into_iter()
        .flat_map(Map::values);
    let profile_lists = services.filter_map(|service| service.get("profiles")?.as_list());
    let defined_profiles: BTreeSet<_> = profile_lists.flatten().filter_map(Node::as_text).collect();
    for name in chosen {
        if name == "*"
            || name.is_empty()
            || defined_profiles.contains(name.as_str())
            || findings.has_errors()
        {
            continue;
        }
        let next_step = match nearest(name, defined_profiles.iter().copied()) {
            Some(similar) => format!("did you mean {}?", QuotedInput(similar)),
            None => "check its name".to_owned(),
        };
        findings.warning(
            COMMAND_LINE,
            "",
            format!(
                "no service has the profile {}; {next_step}",
                QuotedInput(name)
            ),
        );
    }
}

/// Removes the services that belong only to other profiles, and returns them.
fn remove_inactive_services(root: &mut Node, profiles: &[String]) -> Map {
    let mut inactive = Map::new();
    let Some(services) = services_map(root) else {
        return inactive;
    };
    services.retain(|name, service| {
        let is_active = is_active(service, profiles);
        if !is_active {
            inactive.insert(name.clone(), service.clone());
        }
        is_active
    });
    inactive
}

/// Returns whether the service has no profiles, or one of the active ones. `*` activates all profiles.
fn is_active(service: &Node, active_profiles: &[String]) -> bool {
    match service.get("profiles").map(|node| &node.value) {
        Some(Value::List(list)) if !list.is_empty() => {
            let mut profiles = list.iter().filter_map(Node::as_text);
            profiles.any(|profile| {
                active_profiles
                    .iter()
                    .any(|active| active == profile || active == "*")
            })
        }
        _ => true,
    }
}

impl<'a> ProjectLoader<'a> {
    /// Adds the variables of the file `.env` in a directory, if there is one.
    fn read_dotenv(&mut self, dir: &Path, variables: &mut Variables<'a>) {
        let path = dir.join(".env");
        if let Err(error) = self.inputs.read(&path, 1) {
            // Python projects have a directory of this name.
            let is_absent = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory);
            // In the dialect of Compose, the file may choose the name of the stack. So any other error is reported.
            if is_absent || self.dialect == Dialect::Swarm {
                return;
            }
        }
        variables.add_files(
            [path.as_path()],
            COMMAND_LINE,
            &mut self.budget,
            self.findings,
        );
    }

    /// Reads files, merges them in order, and resolves `include` and `extends`.
    fn load_files(&mut self, files: &[(PathBuf, Location)], scope: &ProjectScope<'a>) -> Node {
        let working_dir = self.inputs.dir().unwrap_or_default();
        let dir = if files.iter().any(|(_, location)| *location == COMMAND_LINE) {
            &working_dir
        } else {
            &scope.dir
        };
        let origin = self.origin(dir, false);
        let absolute_paths: Vec<PathBuf> = files
            .iter()
            .map(|(path, _)| origin.path(&path.to_string_lossy()))
            .collect();
        let mut merged = Node::new(Location::default(), Value::Map(Map::new()));
        let mut earlier_bases = extends::EarlierBases::default();
        for ((path, location), absolute_path) in files.iter().zip(&absolute_paths) {
            let documents = self.read_documents(path, *location, scope);
            if *location == COMMAND_LINE && documents.is_empty() && self.findings.has_errors() {
                self.is_complete = false;
            }
            for mut document in documents {
                // In Docker Compose, a later file that changes a base does not change the services that extend it.
                if self.dialect == Dialect::Compose {
                    document = self.with_includes(document, scope);
                    earlier_bases.check_and_add(&document, self.findings);
                    let own_file = std::slice::from_ref(absolute_path);
                    self.resolve_extends(&mut document, Some(&merged), scope, own_file);
                    portability::check_empty_keys(&document, &merged, self.findings);
                }
                merged = self.merged(merged, document, MergeContext::Root, "");
                if *location == COMMAND_LINE {
                    self.merge_history.end_file();
                }
                if self.dialect == Dialect::Compose {
                    merge::settle(&mut merged);
                }
            }
        }
        if self.dialect == Dialect::Swarm {
            merged = self.with_includes(merged, scope);
            self.resolve_extends(&mut merged, None, scope, &absolute_paths);
        }
        merged
    }

    /// Merges `later` over `earlier`, which are the values at `path`.
    fn merged(&mut self, earlier: Node, later: Node, spot: MergeContext, path: &str) -> Node {
        if self.dialect == Dialect::Compose {
            self.merge_history
                .check(&earlier, &later, spot, path, self.findings);
        }
        merge(earlier, later, spot, self.dialect)
    }

    /// Merges a project over the projects that it includes.
    fn with_includes(&mut self, mut root: Node, scope: &ProjectScope<'a>) -> Node {
        let includes = root.as_map_mut().and_then(|keys| keys.remove("include"));
        let Some(includes) = includes.filter(|includes| includes.mark != MergeTag::Reset) else {
            return root;
        };
        let mut included_roots = self.include(includes, scope);
        // If two included projects have the same object, the first one wins in the dialect of Compose.
        if self.dialect == Dialect::Swarm {
            included_roots.reverse();
        }
        for included_root in included_roots {
            root = self.merged(included_root, root, MergeContext::Root, "");
        }
        root
    }

    /// Runs `work` while the file counts as open. If it is open already, reports the cycle and returns `None`.
    fn enter<T>(
        &mut self,
        path: &Path,
        at: Location,
        work: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        let path = self
            .origin(Path::new("/"), false)
            .path(&path.to_string_lossy());
        if let Some(cycle_start) = self
            .open_files
            .iter()
            .position(|open_file| *open_file == path)
        {
            let chain = self.open_files[cycle_start..].iter().chain([&path]);
            let chain: Vec<String> = chain.map(|path| self.findings.name(path)).collect();
            let text = format!(
                "the files include each other: {}; remove one of the steps",
                chain.join(" -> ")
            );
            self.findings.error(at, "", text);
            return None;
        }
        self.open_files.push(path);
        let result = work(self);
        self.open_files.pop();
        Some(result)
    }

    /// Returns the context that resolves the paths of a file in `dir`.
    fn origin(&self, dir: &Path, is_versioned: bool) -> FileContext {
        FileContext {
            dir: dir.to_path_buf(),
            home: self.home.clone(),
            is_versioned,
            dialect: self.dialect,
        }
    }
}
