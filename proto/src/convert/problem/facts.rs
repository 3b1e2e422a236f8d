//! The facts that decide the commands of a problem's next step.

use muster_types::problem::{StepFacts, UnmetSetting};

use crate::v1::{self, step_facts::Setting};

impl From<&StepFacts> for v1::StepFacts {
    fn from(domain: &StepFacts) -> Self {
        let (setting, constraint) = match &domain.unmet_setting {
            None => (Setting::Unspecified, ""),
            Some(UnmetSetting::Constraint(constraint)) => {
                (Setting::Constraint, constraint.as_str())
            }
            Some(UnmetSetting::ReservedMemory) => (Setting::ReservedMemory, ""),
            Some(UnmetSetting::ReservedCpu) => (Setting::ReservedCpu, ""),
            Some(UnmetSetting::ReplicasPerNode) => (Setting::ReplicasPerNode, ""),
        };
        Self {
            is_dispensable: domain.is_dispensable,
            has_data: domain.has_data,
            lacks_earlier_version: domain.lacks_earlier_version,
            is_after_update: domain.is_after_update,
            unmet_setting: setting.into(),
            constraint: constraint.to_owned(),
        }
    }
}

/// A setting that this version does not know gets no step.
impl From<v1::StepFacts> for StepFacts {
    fn from(wire: v1::StepFacts) -> Self {
        let unmet_setting = match wire.unmet_setting() {
            Setting::Unspecified => None,
            Setting::Constraint => Some(UnmetSetting::Constraint(wire.constraint)),
            Setting::ReservedMemory => Some(UnmetSetting::ReservedMemory),
            Setting::ReservedCpu => Some(UnmetSetting::ReservedCpu),
            Setting::ReplicasPerNode => Some(UnmetSetting::ReplicasPerNode),
        };
        Self {
            is_dispensable: wire.is_dispensable,
            has_data: wire.has_data,
            lacks_earlier_version: wire.lacks_earlier_version,
            is_after_update: wire.is_after_update,
            unmet_setting,
        }
    }
}
