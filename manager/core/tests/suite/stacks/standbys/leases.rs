//! What the leader responds to a primary that requests the lease of its standby.

use muster_core::{
    cluster::recovery::{self, Survivor},
    command::{Command, StandbyCommand, VolumeCommand},
    volumes::standby_leases::{self, LeaseVerdict},
};
use muster_types::{
    standby::{PromotionCause, Standby},
    version::Term,
    volume::{Marker, VolumeCopy},
};

use super::{AUTOMATIC, cluster::Cluster, shop};

fn verdict(cluster: &Cluster, standby: &Standby) -> LeaseVerdict {
    let volumes: Vec<String> = standby.volumes.keys().cloned().collect();
    standby_leases::verdict(&cluster.world.state, standby.primary, standby.id, &volumes)
}

#[test]
fn no_lease_is_granted_while_a_promotion_is_in_progress() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    assert_eq!(verdict(&cluster, &standby), LeaseVerdict::Granted);
    let id = standby.id;
    let cause = PromotionCause::Request;
    cluster.commit(StandbyCommand::BeginPromotion { id, cause }.into());
    assert_eq!(verdict(&cluster, &standby), LeaseVerdict::Withheld);
    let version = cluster.standby().promotion.expect("a promotion").version;
    cluster.commit(StandbyCommand::CancelPromotion { id, version }.into());
    assert_eq!(verdict(&cluster, &standby), LeaseVerdict::Granted);
}

#[test]
fn a_removed_standby_releases_its_primary_and_a_promoted_one_does_not() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.commit(StandbyCommand::Remove(standby.id).into());
    assert_eq!(verdict(&cluster, &standby), LeaseVerdict::Released);

    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.cut_cable(standby.primary);
    cluster.run(40);
    cluster.assert_home(standby.node);
    assert_eq!(verdict(&cluster, &standby), LeaseVerdict::Obsolete);
}

#[test]
fn a_recovered_cluster_grants_no_lease_until_it_can_rule_out_a_promotion() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    let node = cluster.world.state.node(standby.primary).expect("a node");
    let survivor = Survivor {
        id: node.id,
        address: node.address.clone(),
        certificate: None,
    };
    let saved = cluster.world.state.clone();
    let (recovered, _) =
        recovery::recovered(saved, &survivor, cluster.world.now, Term(2)).expect("a cluster");
    cluster.world.state = recovered;
    assert_eq!(verdict(&cluster, &standby), LeaseVerdict::Withheld);

    cluster.commit(Command::Volumes(VolumeCommand::Confirm));
    assert_eq!(verdict(&cluster, &standby), LeaseVerdict::Withheld);

    let names = ["data".to_owned()].into();
    cluster.commit(Command::Volumes(VolumeCommand::Accept { names }));
    assert_eq!(verdict(&cluster, &standby), LeaseVerdict::Granted);
}

#[test]
fn a_state_that_went_back_grants_no_lease_once_a_node_reports_the_promoted_data() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    let volume = cluster.world.state.volumes().get("data").expect("a volume");
    let promoted = VolumeCopy::Marked(Marker {
        id: volume.id,
        generation: volume.generation + 1,
    });
    cluster.commit(Command::Volumes(VolumeCommand::Report {
        node: standby.node,
        changes: vec![("data".to_owned(), Some(promoted))],
    }));
    let verdict = verdict(&cluster, &standby);
    assert!(
        matches!(verdict, LeaseVerdict::Withheld | LeaseVerdict::Obsolete),
        "{verdict:?}"
    );
}
