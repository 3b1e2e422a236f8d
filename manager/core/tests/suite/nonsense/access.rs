//! Commands about tokens, grants and webhooks, with few names, so they collide.

use std::time::Duration;

use muster_core::command::{AccessChange, AccessCommand, KeyCommand};
use muster_types::{
    access::{AccessRole, AccessToken, Grant, GrantKind, TokenKind, Webhook, WebhookFormat},
    file::SealedContent,
    id::TokenId,
    time::Timestamp,
    trust::{Digest, KeyId},
    version::{RaftId, Version},
};
use proptest::{option, prelude::*, sample::select};

pub(super) fn command() -> impl Strategy<Value = AccessCommand> {
    let kinds = select(vec![
        TokenKind::Token,
        TokenKind::LoginCode,
        TokenKind::Session,
    ]);
    (0..13, "[ab]?", 0..3_u128, kinds, option::of(0..3_u16)).prop_map(
        |(choice, name, id, kind, number)| {
            let hash = Digest([0; 32]);
            let grants = [Grant::new(GrantKind::Port, &id.to_string())].into();
            let id = TokenId::from_bits(id);
            match choice {
                0 => AccessCommand::Configure(AccessChange {
                    port: number,
                    cluster_name: number.map(|_| name.clone()),
                    log_sink: number.map(|_| name.clone()),
                    host: Some(name),
                    session_max: number.map(|_| Duration::MAX),
                    ..AccessChange::default()
                }),
                8 => AccessCommand::NoteUse { id },
                10 => AccessCommand::ConfirmToken { id },
                9 => AccessCommand::MuteWebhook {
                    name,
                    duration: Duration::MAX,
                },
                1 => AccessCommand::OpenSession { id, hash },
                2 => AccessCommand::RemoveToken { id },
                3 => AccessCommand::Grant {
                    stack: name,
                    grants,
                },
                4 => AccessCommand::Revoke {
                    stack: name,
                    grants,
                },
                5 => AccessCommand::RemoveWebhook { name },
                6 => AccessCommand::AddWebhook {
                    webhook: Webhook {
                        format: WebhookFormat::Json,
                        url_secret: name.clone(),
                        delay: Default::default(),
                        announced: [].into(),
                        stacks: [].into(),
                        muted_until: None,
                        failure: None,
                    },
                    name,
                },
                7 => AccessCommand::NoteDelivery {
                    ended: vec![name.clone()],
                    name,
                    begun: [].into(),
                    failure: None,
                },
                _ => AccessCommand::CreateToken {
                    token: Box::new(AccessToken {
                        id,
                        kind,
                        name,
                        role: AccessRole::Viewer,
                        stacks: [].into(),
                        hash,
                        root: hash,
                        parent: number.map(|id| TokenId::from_bits(id.into())),
                        created_at: Timestamp::EPOCH,
                        expires_at: None,
                        created_by: None,
                        used_at: None,
                        session_length: None,
                    }),
                    certificate: None,
                },
            }
        },
    )
}

pub(super) fn of_keys(
    version: impl Strategy<Value = Version>,
) -> impl Strategy<Value = KeyCommand> {
    (0..10, "[ab]?", 0..3_u64, version).prop_map(|(choice, name, id, version)| match choice {
        0 => KeyCommand::Offer {
            version,
            key: KeyId(id),
        },
        1 => KeyCommand::NoteHolder {
            manager: RaftId(id),
            key: KeyId(id),
        },
        2 => KeyCommand::Advance { version },
        3 => KeyCommand::ReplaceStore {
            place: name.clone(),
            key_directory: name.clone(),
            name,
            password: SealedContent::new(Vec::new()),
        },
        4 => KeyCommand::KeepAccount,
        5 => KeyCommand::NoteRevocation {
            chain: name,
            is_refused: id == 0,
        },
        6 => KeyCommand::NoteFailure(name),
        _ => KeyCommand::Begin,
    })
}
