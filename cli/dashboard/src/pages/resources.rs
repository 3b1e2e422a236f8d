//! Secrets, configs, networks and the cluster's images. No content is shown.

use std::{ops::Range, time::Duration};

use maud::{Markup, html};
use muster_proto::v1::{self, FileKind};
use muster_types::stack::owner;

use crate::{
    chart::Quantity,
    parts,
    table::{Cell, table},
    view::View,
};

const INTERVAL: Range<Duration> = Duration::from_secs(2)..Duration::from_mins(1);

pub(super) fn list(view: &View<'_>) -> Markup {
    html! {
        (parts::header("Resources", None, "What services use besides volumes", ""))
        (files(view, "Secrets", FileKind::Secret))
        (files(view, "Configs", FileKind::Config))
        (networks(view))
        (images(view))
    }
}

fn files(view: &View<'_>, title: &str, kind: FileKind) -> Markup {
    let files = view.load(
        v1::ListFilesRequest { kind: kind.into() },
        INTERVAL,
        |daemon, request| async move {
            let mut files = daemon
                .control()
                .list_files(request)
                .await?
                .into_inner()
                .files;
            files.sort_by_cached_key(|file| Some(file.spec.as_ref()?.name.clone()));
            Ok(files)
        },
    );
    files.show(|files| {
        let rows = files.iter().filter_map(|file| {
            let spec = file.spec.as_ref()?;
            Some(vec![
                Cell::text(&spec.name),
                Cell::Link("stacks", owner(&spec.labels).unwrap_or_default()),
                Cell::Number(Some(file.revision as f32), Quantity::Whole),
                Cell::Ago(Some(file.updated_at)),
            ])
        });
        table(
            view,
            title,
            &["Name", "Stack", "Revision", "Updated"],
            "None yet.",
            rows.collect(),
        )
    })
}

fn networks(view: &View<'_>) -> Markup {
    let networks = view.load(
        v1::ListNetworksRequest {},
        INTERVAL,
        |daemon, request| async move {
            let mut networks = daemon
                .control()
                .list_networks(request)
                .await?
                .into_inner()
                .networks;
            networks.sort_by_cached_key(|network| Some(network.spec.as_ref()?.name.clone()));
            Ok(networks)
        },
    );
    networks.show(|networks| {
        let flag = |is_set| Cell::text(if is_set { "yes" } else { "no" });
        let rows = networks.iter().filter_map(|network| {
            let spec = network.spec.as_ref()?;
            Some(vec![
                Cell::text(&spec.name),
                Cell::Link("stacks", owner(&spec.labels).unwrap_or_default()),
                Cell::text(&network.subnet),
                flag(!spec.plain),
                flag(spec.internal),
            ])
        });
        table(
            view,
            "Networks",
            &["Name", "Stack", "Subnet", "Encrypted", "Internal"],
            "None yet.",
            rows.collect(),
        )
    })
}

fn images(view: &View<'_>) -> Markup {
    let images = view.load(
        v1::ImageNames::default(),
        INTERVAL,
        |daemon, request| async move {
            Ok(daemon
                .cluster_images()
                .list_cluster_images(request)
                .await?
                .into_inner()
                .images)
        },
    );
    images.show(|images| {
        let rows = images.iter().map(|image| {
            vec![
                Cell::text(&image.name),
                Cell::Number(Some(image.size_bytes as f32), Quantity::Bytes),
                Cell::Ago(Some(image.pushed_at)),
                Cell::Message(image.services.join(", ").into()),
            ]
        });
        let if_empty = "The cluster keeps no images. `muster image push` stores one.";
        table(
            view,
            "Images",
            &["Name", "Size", "Pushed", "Services"],
            if_empty,
            rows.collect(),
        )
    })
}
