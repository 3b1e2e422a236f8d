//! Applies the commands about tokens, grants and webhooks.

use std::sync::Arc;

use muster_types::{
    access::{AccessToken, SESSION_VALIDITY, TokenKind},
    endpoint::Protocol,
    file::FileKind,
    log_sink::{LogSinkSetting, SinkAddress},
    time::Timestamp,
    version::Version,
};

use super::{EntryStamp, TouchedObjects};
use crate::{
    command::{AccessChange, AccessCommand},
    rejection::AccessError,
    state::{AccessState, State},
};

/// Limits that keep the snapshot small.
const TOKENS_MAX: usize = 1_000;
const GRANTS_MAX: usize = 10_000;
const WEBHOOKS_MAX: usize = 16;
/// Maximum sessions and links of one caller. A further one replaces the oldest.
const SESSIONS_MAX: usize = 16;

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    command: &AccessCommand,
    touched: &mut TouchedObjects,
) -> Result<Version, AccessError> {
    if let AccessCommand::Configure(change) = command {
        check_settings(state, change.port, change.host.as_deref())?;
        if let Some(SinkAddress::Secret(name)) = change.log_sink.as_deref().map(SinkAddress::from)
            && state.file_named(FileKind::Secret, &name).is_none()
        {
            return Err(AccessError::NoSinkSecret(name));
        }
    }
    if let AccessCommand::RemoveToken { id } = command {
        super::keys::note_token_removal(state, *id, stamp, touched);
    }
    let access = Arc::make_mut(&mut state.access);
    match command {
        AccessCommand::Configure(change) => configure(access, change, stamp.at, touched),
        AccessCommand::NoteUse { id } => {
            let token = access
                .tokens
                .get_mut(id)
                .ok_or_else(|| AccessError::NoToken(id.to_string()))?;
            token.used_at = token.used_at.max(Some(stamp.at));
            if let Some(parent) = token
                .parent
                .and_then(|parent| access.tokens.get_mut(&parent))
            {
                parent.used_at = parent.used_at.max(Some(stamp.at));
            }
        }
        AccessCommand::MuteWebhook { name, duration } => {
            let webhook = access
                .webhooks
                .get_mut(name)
                .ok_or_else(|| AccessError::NoWebhook(name.clone()))?;
            webhook.muted_until = (!duration.is_zero()).then(|| stamp.at + *duration);
        }
        AccessCommand::CreateToken { token, certificate } => {
            create_token(access, token, stamp.at)?;
            if let Some(certificate) = certificate {
                access
                    .certificates
                    .entry(token.root)
                    .or_insert_with(|| certificate.clone());
                access
                    .certificates
                    .retain(|root, _| access.tokens.values().any(|token| token.root == *root));
            }
        }
        AccessCommand::OpenSession { id, hash } => {
            let limit = access
                .tokens
                .get(id)
                .and_then(|code| access.tokens.get(&code.parent?)?.expires_at);
            let code = access
                .tokens
                .get_mut(id)
                .filter(|code| code.kind == TokenKind::LoginCode && !code.is_expired(stamp.at));
            let code = code.ok_or(AccessError::LinkUsed)?;
            code.kind = TokenKind::Session;
            code.hash = *hash;
            let length = code
                .session_length
                .unwrap_or(SESSION_VALIDITY)
                .min(access.settings.session_max());
            code.expires_at = Some(limit.unwrap_or(Timestamp::MAX).min(stamp.at + length));
        }
        AccessCommand::RemoveToken { id } => {
            access
                .tokens
                .remove(id)
                .ok_or_else(|| AccessError::NoToken(id.to_string()))?;
            access
                .tokens
                .retain(|_, session| session.parent != Some(*id));
            access.suspended.remove(id);
        }
        AccessCommand::ConfirmToken { id } => {
            if !access.tokens.contains_key(id) {
                return Err(AccessError::NoToken(id.to_string()));
            }
            access.suspended.remove(id);
        }
        AccessCommand::Grant { stack, grants } => {
            check_room(
                "grants",
                access.grants.values().flatten().count() + grants.len(),
                GRANTS_MAX,
            )?;
            access
                .grants
                .entry(stack.clone())
                .or_default()
                .extend(grants.iter().cloned());
        }
        AccessCommand::Revoke { stack, grants } => {
            let present = access.grants.get(stack).cloned().unwrap_or_default();
            if let Some(absent) = grants.difference(&present).next() {
                return Err(AccessError::NoGrant(absent.clone()));
            }
            access.grants.insert(stack.clone(), &present - grants);
        }
        AccessCommand::AddWebhook { name, webhook } => {
            if access.webhooks.contains_key(name) {
                return Err(AccessError::WebhookExists(name.clone()));
            }
            check_room("webhooks", access.webhooks.len() + 1, WEBHOOKS_MAX)?;
            access.webhooks.insert(name.clone(), webhook.clone());
        }
        AccessCommand::RemoveWebhook { name } => {
            access
                .webhooks
                .remove(name)
                .ok_or_else(|| AccessError::NoWebhook(name.clone()))?;
        }
        AccessCommand::NoteDelivery {
            name,
            begun,
            ended,
            failure,
        } => {
            let webhook = access
                .webhooks
                .get_mut(name)
                .ok_or_else(|| AccessError::NoWebhook(name.clone()))?;
            webhook.announced.retain(|key, _| !ended.contains(key));
            webhook.announced.extend(begun.clone());
            webhook.failure.clone_from(failure);
        }
    }
    access.grants.retain(|_, grants| !grants.is_empty());
    Ok(stamp.version())
}

fn configure(
    access: &mut AccessState,
    change: &AccessChange,
    now: Timestamp,
    touched: &mut TouchedObjects,
) {
    let AccessChange {
        port,
        host,
        privileges,
        cluster_name,
        allowed,
        session_max,
        log_sink,
    } = change.clone();
    let settings = &mut access.settings;
    if let Some(privileges) = privileges {
        settings.privileges = privileges;
    }
    settings.port = port.or(settings.port).filter(|port| *port != 0);
    settings.cluster_name = cluster_name
        .or(settings.cluster_name.take())
        .filter(|name| !name.is_empty());
    if let Some(text) = log_sink {
        settings.log_sink = (!text.is_empty()).then(|| LogSinkSetting {
            address: text.as_str().into(),
            set_at: now,
            since: settings.log_sink.as_ref().map_or(now, |sink| sink.since),
        });
    }
    if let Some(allowed) = allowed {
        settings.allowed = allowed;
        touched.ingress = true;
    }
    if let Some(max) = session_max {
        settings.session_max = session_max;
        for session in access
            .tokens
            .values_mut()
            .filter(|token| token.kind == TokenKind::Session)
        {
            session.expires_at = session.expires_at.min(Some(session.created_at + max));
        }
    }
    if host.is_some() && host != settings.host {
        settings.host = host.filter(|host| !host.is_empty());
        // Browsers would send their cookies to whoever gets the former name.
        access
            .tokens
            .retain(|_, token| token.kind == TokenKind::Token);
        touched.ingress = true;
    }
}

fn check_room(what: &str, count: usize, max: usize) -> Result<(), AccessError> {
    if count > max {
        Err(AccessError::TooMany {
            what: what.to_owned(),
            max,
        })
    } else {
        Ok(())
    }
}

fn check_settings(state: &State, port: Option<u16>, host: Option<&str>) -> Result<(), AccessError> {
    let host = host.filter(|host| !host.is_empty());
    let of_routes = state.routing().settings.proxy.ports();
    if let Some(port) = port.filter(|port| of_routes.contains(port)) {
        return Err(AccessError::PortTaken(port));
    }
    let is_needed = |number: &u16| {
        *number != 0 && port == Some(*number) || host.is_some() && of_routes.contains(number)
    };
    for service in state.services() {
        let published = service
            .ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp);
        if let Some(port) = published.map(|port| port.published).find(is_needed) {
            return Err(AccessError::PortTaken(port));
        }
        if let Some(route) = service
            .spec
            .endpoint
            .routes
            .iter()
            .find(|route| Some(route.host.as_str()) == host)
        {
            return Err(AccessError::HostRouted {
                host: route.host.clone(),
                service: service.spec.name.clone(),
            });
        }
    }
    Ok(())
}

fn create_token(
    access: &mut AccessState,
    token: &AccessToken,
    now: Timestamp,
) -> Result<(), AccessError> {
    let is_session = |token: &AccessToken| token.kind != TokenKind::Token;
    let peers = access
        .tokens
        .values()
        .filter(|other| is_session(other) == is_session(token));
    let namesakes = peers.clone().filter(|other| other.name == token.name);
    if access.tokens.contains_key(&token.id)
        || !is_session(token) && namesakes.clone().next().is_some()
    {
        return Err(AccessError::TokenExists(token.name.clone()));
    }
    if token
        .parent
        .is_some_and(|parent| !access.tokens.contains_key(&parent))
    {
        return Err(AccessError::NoToken(token.name.clone()));
    }
    if !is_session(token) {
        check_room("tokens", peers.count() + 1, TOKENS_MAX)?;
    }
    let is_full = namesakes.clone().count() >= SESSIONS_MAX;
    let replaced = namesakes
        .min_by_key(|other| other.expires_at)
        .map(|other| other.id)
        .filter(|_| is_full);
    access
        .tokens
        .retain(|id, other| Some(*id) != replaced && !(is_session(other) && other.is_expired(now)));
    access.tokens.insert(token.id, token.clone());
    Ok(())
}
