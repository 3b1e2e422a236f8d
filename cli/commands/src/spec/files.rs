//! Flags of services about secrets and configs.

use muster_types::{
    container::ContainerSpec,
    file::{FileKind, FileMount},
    parse,
};

use super::keyed;

/// Flags of `service create`.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Container")]
pub struct FileFlags {
    /// Give a secret to the containers: NAME, or source=NAME,target=PATH,uid=N,gid=N,mode=0400
    ///
    /// It is a file in memory at /run/secrets/NAME. `muster secret create` stores secrets.
    #[arg(long, value_name = "SECRET", value_parser = parse::secret)]
    pub secret: Vec<FileMount>,
    /// Give a config to the containers: NAME, or source=NAME,target=PATH,uid=N,gid=N,mode=0440
    ///
    /// It is a file at /NAME. `muster config create` stores configs.
    #[arg(long, value_name = "CONFIG", value_parser = parse::config)]
    pub config: Vec<FileMount>,
}

/// Flags of `service update`.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Container")]
pub struct FileChanges {
    /// Give a secret to the containers, or replace the one at the same target
    ///
    /// The service uses the newest revision of the secret. For a secret that it has, NAME alone keeps
    /// the target, owner and mode. Secrets are removed before others are added.
    #[arg(long, value_name = "SECRET", value_parser = parse::secret)]
    pub secret_add: Vec<FileMount>,
    /// Take a secret away
    #[arg(long, value_name = "NAME")]
    pub secret_rm: Vec<String>,
    /// Give a config to the containers, or replace the one at the same target
    ///
    /// The service uses the newest revision of the config. For a config that it has, NAME alone keeps
    /// the target, owner and mode. Configs are removed before others are added.
    #[arg(long, value_name = "CONFIG", value_parser = parse::config)]
    pub config_add: Vec<FileMount>,
    /// Take a config away
    #[arg(long, value_name = "NAME")]
    pub config_rm: Vec<String>,
}

impl FileFlags {
    pub fn apply(&self, container: &mut ContainerSpec) {
        let files = self.secret.iter().chain(&self.config);
        container.files = files.cloned().collect();
    }
}

impl FileChanges {
    pub fn apply(&self, container: &mut ContainerSpec, warnings: &mut Vec<String>) {
        let removed = [
            (FileKind::Secret, "secret-rm", &self.secret_rm),
            (FileKind::Config, "config-rm", &self.config_rm),
        ];
        for (kind, flag, names) in removed {
            for name in names {
                let is_named = |file: &FileMount| file.kind == kind && file.name == *name;
                warnings.extend(keyed::remove(&mut container.files, flag, name, is_named));
            }
        }
        for file in self.secret_add.iter().chain(&self.config_add) {
            if use_newest(&mut container.files, file) {
                continue;
            }
            keyed::put(&mut container.files, file.clone(), |a, b| {
                a.path() == b.path()
            });
        }
    }
}

/// Moves a service to the newest revision of a file that it has, if only the name of the file was
/// given. Its target, owner and mode stay.
fn use_newest(files: &mut [FileMount], named: &FileMount) -> bool {
    if *named != FileMount::new(named.kind, &*named.name) {
        return false;
    }
    let same = files
        .iter_mut()
        .filter(|file| file.kind == named.kind && file.name == named.name);
    same.map(|file| file.pin = None).count() > 0
}
