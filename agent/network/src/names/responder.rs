//! Decides about one query. Nothing here waits, and no input makes it panic.

use std::net::{IpAddr, Ipv4Addr};

use hickory_proto::{
    ProtoError,
    op::{
        Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
        emit_message_parts,
    },
    rr::{
        DNSClass, Name, RData, RecordType,
        rdata::{A, PTR},
    },
    serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder},
};
use muster_types::network::NetworkAddress;

use super::index::{Client, Index};

/// Seconds for which clients may cache a response. Changes must be seen within a second.
const TTL: u32 = 1;

/// Maximum number of addresses in one response. Each takes 16 bytes, and all of them must fit into
/// the 64 KiB that a message has over TCP.
const ADDRESSES_MAX: usize = 4_000;

/// Maximum number of bytes of a response over UDP, however much the client accepts. It is the usual
/// limit of DNS servers.
const UDP_PAYLOAD_MAX: u16 = 4_096;

/// Pointer to the name in the question, which follows the 12 bytes of the header.
const QUESTION_NAME: u16 = 0xc000 | 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The message is no query.
    Ignore,
    Reply(Vec<u8>),
    /// Query these DNS servers, or those of this host if there are none.
    Forward(Vec<IpAddr>),
}

/// Content of a response.
#[derive(Debug, PartialEq, Eq)]
enum LookupResult {
    Addresses(Vec<Ipv4Addr>),
    Name(Name),
    /// The name exists and has no record of this type.
    NoRecord,
    NoName,
    /// The name belongs to no network.
    Elsewhere,
}

/// Decides about a message that came from an address of a network. `turn` is a random number. It
/// selects the address that comes first.
pub(super) fn decide(
    index: &Index,
    from: NetworkAddress,
    message: &[u8],
    transport: Transport,
    turn: usize,
) -> Decision {
    let Ok(header) = Header::read(&mut BinDecoder::new(message)) else {
        return Decision::Ignore;
    };
    // A reply to a reply could go back and forth for ever.
    if header.metadata.message_type == MessageType::Response {
        return Decision::Ignore;
    }
    let reply = |code| failure(message, code).map_or(Decision::Ignore, Decision::Reply);
    if header.metadata.op_code != OpCode::Query {
        return reply(ResponseCode::NotImp);
    }
    let Ok(query) = Message::from_vec(message) else {
        return reply(ResponseCode::FormErr);
    };
    let [question] = query.queries.as_slice() else {
        return reply(ResponseCode::FormErr);
    };
    let Some(client) = index.client(from) else {
        return reply(ResponseCode::Refused);
    };
    if query.version() > 0 {
        return reply(ResponseCode::BADVERS);
    }
    let found = match look_up(index, &client, question, turn) {
        LookupResult::Elsewhere => {
            let servers = index.name_servers(&client, turn);
            if !servers.is_empty() || !index.is_internal(&client) {
                return Decision::Forward(servers);
            }
            LookupResult::NoName
        }
        found => found,
    };
    response(&query, question, found, transport)
        .map_or_else(|| reply(ResponseCode::ServFail), Decision::Reply)
}

fn look_up(index: &Index, client: &Client, question: &Query, turn: usize) -> LookupResult {
    let is = |kind| question.query_class == DNSClass::IN && question.query_type == kind;
    if let Some(address) = reversed(&question.name) {
        let mut zones = index.zones_of(client);
        return match zones.find_map(|zone| zone.name_of(address)) {
            Some(Some(name)) if is(RecordType::PTR) => LookupResult::Name(name),
            Some(Some(_)) => LookupResult::NoRecord,
            Some(None) => LookupResult::NoName,
            None => LookupResult::Elsewhere,
        };
    }
    let Some(addresses) = named(index, client, &question.name) else {
        return LookupResult::Elsewhere;
    };
    if !is(RecordType::A) || addresses.is_empty() {
        return LookupResult::NoRecord;
    }
    let first = turn % addresses.len();
    let (end, begin) = addresses.split_at(first);
    let in_turn = begin.iter().chain(end).take(ADDRESSES_MAX);
    LookupResult::Addresses(in_turn.copied().collect())
}

/// Returns the addresses of a name. The short names of the client's own stack come first, then its networks
/// in order, then names that end with the name of one of them.
fn named<'a>(index: &'a Index, client: &Client, name: &Name) -> Option<&'a [Ipv4Addr]> {
    if let Some(own) = index.own_address(client, name) {
        return Some(std::slice::from_ref(own));
    }
    let stack = index.stack_of(client);
    let zones = || index.zones_of(client);
    let in_stack = zones().find_map(|zone| zone.in_stack(stack, name));
    in_stack
        .or_else(|| zones().find_map(|zone| zone.addresses(name)))
        .or_else(|| {
            zones().find_map(|zone| {
                let name = zone.without_suffix(name)?;
                zone.in_stack(stack, &name)
                    .or_else(|| zone.addresses(&name))
            })
        })
}

/// Returns the address that a name such as `4.3.2.1.in-addr.arpa.` stands for.
fn reversed(name: &Name) -> Option<Ipv4Addr> {
    let text = name.to_ascii().to_ascii_lowercase();
    let address: Ipv4Addr = text.strip_suffix(".in-addr.arpa.")?.parse().ok()?;
    let [a, b, c, d] = address.octets();
    Some(Ipv4Addr::new(d, c, b, a))
}

/// Encodes as many records as the client accepts, and says so if some are missing.
fn response(
    query: &Message,
    question: &Query,
    found: LookupResult,
    transport: Transport,
) -> Option<Vec<u8>> {
    let (code, data) = match found {
        LookupResult::Addresses(addresses) => {
            let data = addresses.into_iter().map(|address| RData::A(A(address)));
            (ResponseCode::NoError, data.collect())
        }
        LookupResult::Name(name) => (ResponseCode::NoError, vec![RData::PTR(PTR(name))]),
        LookupResult::NoRecord => (ResponseCode::NoError, Vec::new()),
        LookupResult::NoName | LookupResult::Elsewhere => (ResponseCode::NXDomain, Vec::new()),
    };
    let records: Vec<AnswerRecord> = data.into_iter().map(AnswerRecord).collect();
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(match transport {
        Transport::Udp => query.max_payload().min(UDP_PAYLOAD_MAX),
        Transport::Tcp => u16::MAX,
    });
    let none: [AnswerRecord; 0] = [];
    emit_message_parts(
        &respond(&query.metadata, code).metadata,
        &mut [question].into_iter(),
        &mut records.iter(),
        &mut none.iter(),
        &mut none.iter(),
        query.edns.as_ref().map(respond_edns).as_ref(),
        None,
        &mut encoder,
    )
    .ok()?;
    Some(bytes)
}

/// A record about the name in the question. The encoder of the library repeats the whole name in
/// later records of long responses.
#[derive(Debug)]
struct AnswerRecord(RData);

impl BinEncodable for AnswerRecord {
    fn emit(&self, encoder: &mut BinEncoder<'_>) -> Result<(), ProtoError> {
        encoder.emit_u16(QUESTION_NAME)?;
        self.0.record_type().emit(encoder)?;
        DNSClass::IN.emit(encoder)?;
        encoder.emit_u32(TTL)?;
        let length = encoder.place::<u16>()?;
        self.0.emit(encoder)?;
        let bytes = u16::try_from(encoder.len_since_place(&length)).unwrap_or(u16::MAX);
        length.replace(encoder, bytes)
    }
}

fn respond(query: &Metadata, code: ResponseCode) -> Message {
    let mut response = Message::response(query.id, query.op_code);
    response.metadata = Metadata::response_from_request(query);
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response
}

fn respond_edns(query: &Edns) -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_PAYLOAD_MAX);
    edns.set_dnssec_ok(query.flags().dnssec_ok);
    edns
}

/// Returns a response without records, or `None` if the message has no header to respond to. It
/// repeats the question if that can be read.
pub(super) fn failure(message: &[u8], code: ResponseCode) -> Option<Vec<u8>> {
    let header = Header::read(&mut BinDecoder::new(message)).ok()?;
    let mut response = respond(&header.metadata, code);
    if let Ok(query) = Message::from_vec(message) {
        // Further questions could make the response longer than the client accepts.
        response.add_queries(query.queries.into_iter().take(1));
        if let Some(edns) = &query.edns {
            response.set_edns(respond_edns(edns));
        }
    }
    response.to_vec().ok()
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Edns;
    use muster_types::{
        id::{NodeId, TaskId},
        network::{AttachedContainer, ForeignContainer},
    };
    use proptest::prelude::*;

    use super::*;
    use crate::{
        View,
        names::fixture::{at, bytes, data, ip, local, message, network, query, service, view},
    };

    /// Returns a node with task 10 in network 1, and task 11 in both networks.
    fn node() -> View {
        let mut view = view();
        view.networks = vec![network(1, "10.1.0.1"), network(2, "10.2.0.1")];
        view.services = vec![
            service(
                1,
                &["db", "db.stack"],
                Some("10.1.0.200"),
                &["10.1.0.10", "10.1.0.20"],
            ),
            service(
                1,
                &["cache"],
                None,
                &["10.1.0.31", "10.1.0.32", "10.1.0.33"],
            ),
            service(2, &["db"], Some("10.2.0.200"), &["10.2.0.20"]),
            service(2, &["far"], Some("10.2.0.201"), &[]),
        ];
        view.tasks = vec![
            local(10, &[at(1, "10.1.0.10")], &[]),
            local(
                11,
                &[at(1, "10.1.0.11"), at(2, "10.2.0.11")],
                &["192.0.2.53"],
            ),
        ];
        view
    }

    fn resolve(
        view: &View,
        from: NetworkAddress,
        query: &Message,
        transport: Transport,
    ) -> Decision {
        decide(&Index::new(view), from, &bytes(query), transport, 0)
    }

    fn reply(view: &View, from: NetworkAddress, query: &Message) -> Message {
        match resolve(view, from, query, Transport::Udp) {
            Decision::Reply(reply) => message(&reply),
            other => panic!("{query}: {other:?}"),
        }
    }

    fn addresses(view: &View, from: NetworkAddress, name: &str) -> Vec<String> {
        let response = reply(view, from, &query(name, RecordType::A));
        assert_eq!(response.response_code, ResponseCode::NoError, "{name}");
        data(&response)
    }

    #[test]
    fn a_service_has_its_virtual_address() {
        let view = node();
        let from = at(1, "10.1.0.10");
        for name in ["db", "db.", "DB", "db.stack", "Db.Stack."] {
            assert_eq!(addresses(&view, from, name), ["10.1.0.200"], "{name}");
        }
        let request = query("dB.", RecordType::A);
        let response = reply(&view, from, &request);
        assert_eq!(response.id, request.id);
        assert_eq!(response.queries, request.queries);
        assert!(response.answers.iter().all(|record| record.ttl == 1));
    }

    #[test]
    fn tasks_of_a_service_have_names_of_their_own() {
        let view = node();
        let from = at(1, "10.1.0.10");
        for name in ["tasks.db", "TASKS.db.stack."] {
            assert_eq!(addresses(&view, from, name), ["10.1.0.10", "10.1.0.20"]);
        }
    }

    #[test]
    fn only_tasks_that_take_connections_have_a_name() {
        let mut view = node();
        view.services[0].tasks[1].is_ready = false;
        view.services[1].tasks[0].is_ready = false;
        let from = at(1, "10.1.0.10");
        assert_eq!(addresses(&view, from, "tasks.db"), ["10.1.0.10"]);
        assert_eq!(addresses(&view, from, "cache"), ["10.1.0.32", "10.1.0.33"]);
        view.tasks[0].is_leaving = true;
        assert!(addresses(&view, from, "tasks.db").is_empty());
        assert_eq!(addresses(&view, from, "db"), ["10.1.0.200"]);
    }

    #[test]
    fn a_task_that_is_not_ready_reaches_itself_by_the_name_of_its_service() {
        let own = "10.1.0.10";
        let service = "10.1.0.200";
        for (is_ready, has_ready_peer, checks_own_name, expected) in [
            (false, false, false, own),
            (false, true, true, own),
            (false, true, false, service),
            (true, false, true, service),
        ] {
            let mut view = node();
            view.services[0].tasks[0].is_ready = is_ready;
            view.services[0].tasks[1].is_ready = has_ready_peer;
            view.tasks[0].checks_own_name = checks_own_name;
            assert_eq!(addresses(&view, at(1, own), "DB"), [expected]);
            assert_eq!(addresses(&view, at(1, "10.1.0.11"), "db"), [service]);
        }
    }

    #[test]
    fn each_address_comes_first_in_its_turn() {
        let index = Index::new(&node());
        let request = bytes(&query("cache", RecordType::A));
        let first = |turn| {
            let decision = decide(&index, at(1, "10.1.0.10"), &request, Transport::Udp, turn);
            let Decision::Reply(reply) = decision else {
                panic!("{decision:?}");
            };
            let found = data(&message(&reply));
            assert_eq!(found.len(), 3);
            found[0].clone()
        };
        let firsts: Vec<String> = (0..4).map(first).collect();
        assert_eq!(firsts, ["10.1.0.31", "10.1.0.32", "10.1.0.33", "10.1.0.31"]);
    }

    #[test]
    fn services_share_a_name() {
        let mut view = node();
        view.services
            .push(service(1, &["db"], None, &["10.1.0.40", "10.1.0.41"]));
        let from = at(1, "10.1.0.10");
        assert_eq!(
            addresses(&view, from, "db"),
            ["10.1.0.40", "10.1.0.41", "10.1.0.200"]
        );
        assert_eq!(addresses(&view, from, "tasks.db").len(), 4);
    }

    #[test]
    fn a_task_knows_the_names_of_all_its_networks() {
        let view = node();
        let first = at(1, "10.1.0.11");
        let second = at(2, "10.2.0.11");
        // The network through which it queries counts first.
        assert_eq!(addresses(&view, first, "db"), ["10.1.0.200"]);
        assert_eq!(addresses(&view, second, "db"), ["10.2.0.200"]);
        assert_eq!(addresses(&view, first, "far"), ["10.2.0.201"]);
        let other = resolve(
            &view,
            at(1, "10.1.0.10"),
            &query("far", RecordType::A),
            Transport::Udp,
        );
        assert_eq!(other, Decision::Forward(Vec::new()));
    }

    #[test]
    fn a_container_without_a_task_knows_one_network() {
        let view = node();
        let from = at(1, "10.1.0.99");
        assert_eq!(addresses(&view, from, "db"), ["10.1.0.200"]);
        let far = resolve(&view, from, &query("far", RecordType::A), Transport::Udp);
        assert_eq!(far, Decision::Forward(Vec::new()));
    }

    #[test]
    fn hosts_are_rejected() {
        // The gateway itself, another node's gateway, an address elsewhere, an unknown network.
        for from in [
            at(1, "10.1.0.1"),
            at(1, "10.1.0.254"),
            at(1, "192.0.2.1"),
            at(3, "10.1.0.10"),
        ] {
            for name in ["db", "example.com"] {
                let response = reply(&node(), from, &query(name, RecordType::A));
                assert_eq!(response.response_code, ResponseCode::Refused, "{from:?}");
                assert_eq!(response.queries.len(), 1);
            }
        }
    }

    #[test]
    fn known_names_have_no_other_records() {
        let mut view = node();
        let from = at(1, "10.1.0.10");
        view.services.push(service(1, &["idle"], None, &[]));
        let types = [
            RecordType::AAAA,
            RecordType::MX,
            RecordType::ANY,
            RecordType::HTTPS,
        ];
        let others = types.map(|kind| query("db", kind));
        for query in others.iter().chain([&query("idle", RecordType::A)]) {
            let response = reply(&view, from, query);
            assert_eq!(response.response_code, ResponseCode::NoError, "{query}");
            assert!(response.answers.is_empty(), "{query}");
        }
    }

    #[test]
    fn addresses_have_names() {
        let view = node();
        let reverse = |address: &str| {
            let [a, b, c, d] = ip(address).octets();
            query(&format!("{d}.{c}.{b}.{a}.IN-addr.arpa."), RecordType::PTR)
        };
        let from = at(1, "10.1.0.10");
        let name = |address| data(&reply(&view, from, &reverse(address)));
        assert_eq!(name("10.1.0.200"), ["db."]);
        assert_eq!(
            name("10.1.0.20"),
            [format!("db.{}.", TaskId::from_bits(20))]
        );
        let nothing = reply(&view, from, &reverse("10.1.0.77"));
        assert_eq!(nothing.response_code, ResponseCode::NXDomain);
        for address in ["10.2.0.200", "192.0.2.1"] {
            let far = resolve(&view, from, &reverse(address), Transport::Udp);
            assert_eq!(far, Decision::Forward(Vec::new()), "{address}");
        }
    }

    #[test]
    fn other_names_go_to_the_name_servers_of_the_task() {
        let mut view = node();
        let from = at(1, "10.1.0.11");
        let resolve =
            |view: &View| resolve(view, from, &query("example", RecordType::A), Transport::Udp);
        assert_eq!(
            resolve(&view),
            Decision::Forward(vec!["192.0.2.53".parse().expect("an address")])
        );
        // A query must not come back to this process.
        let own = ["10.2.0.1", "::ffff:10.1.0.1"].map(|own| own.parse().expect(own));
        view.tasks[1].name_servers = own.to_vec();
        assert_eq!(resolve(&view), Decision::Forward(Vec::new()));
    }

    #[test]
    fn a_service_can_be_the_name_server_of_a_task() {
        let mut view = node();
        let from = at(1, "10.1.0.10");
        view.services = vec![service(1, &["dns"], Some("10.1.0.53"), &["10.1.0.20"])];
        view.tasks = vec![local(10, &[from], &["10.1.0.53", "192.0.2.53"])];
        let resolve =
            |view: &View| resolve(view, from, &query("example", RecordType::A), Transport::Udp);
        let [task, outside] = ["10.1.0.20", "192.0.2.53"].map(|at| at.parse().expect(at));
        assert_eq!(resolve(&view), Decision::Forward(vec![task, outside]));
        view.networks[0].internal = true;
        assert_eq!(resolve(&view), Decision::Forward(vec![task]));
    }

    #[test]
    fn internal_networks_know_no_other_names() {
        let mut view = node();
        view.networks[0].internal = true;
        let request = query("example.com", RecordType::A);
        let response = reply(&view, at(1, "10.1.0.10"), &request);
        assert_eq!(response.response_code, ResponseCode::NXDomain);
        // The other network of this task leads out.
        let both = resolve(&view, at(1, "10.1.0.11"), &request, Transport::Udp);
        assert!(matches!(both, Decision::Forward(_)), "{both:?}");
    }

    #[test]
    fn containers_started_without_muster_reach_outside_names_from_internal_networks() {
        let mut view = node();
        view.networks[0].internal = true;
        view.networks[0].containers = vec![AttachedContainer {
            task_id: TaskId::from_bits(10),
            node_id: NodeId::from_bits(1),
            address: ip("10.1.0.10"),
            container: ForeignContainer {
                id: "c0ffee".to_owned(),
                name: "shell".to_owned(),
                aliases: Vec::new(),
                name_servers: Vec::new(),
            },
        }];
        let from = at(1, "10.1.0.10");
        let request = query("example.com", RecordType::A);
        let outside = resolve(&view, from, &request, Transport::Udp);
        assert_eq!(outside, Decision::Forward(Vec::new()));
        assert_eq!(addresses(&view, from, "db"), ["10.1.0.200"]);
    }

    #[test]
    fn long_responses_are_truncated_to_what_the_client_accepts() {
        let tasks: Vec<String> = (2..=201).map(|d| format!("10.1.0.{d}")).collect();
        let tasks: Vec<&str> = tasks.iter().map(String::as_str).collect();
        let mut view = node();
        view.services = vec![service(1, &["many"], None, &tasks)];
        let from = at(1, "10.1.0.10");
        let resolve = |payload: Option<u16>, transport| {
            let mut query = query("many", RecordType::A);
            if let Some(payload) = payload {
                let mut edns = Edns::new();
                edns.set_max_payload(payload);
                query.set_edns(edns);
            }
            let Decision::Reply(reply) = resolve(&view, from, &query, transport) else {
                panic!("no reply");
            };
            let response = message(&reply);
            assert_eq!(response.edns.is_some(), payload.is_some());
            (reply.len(), response.answers.len(), response.truncation)
        };
        for (payload, limit) in [(None, 512), (Some(100), 512), (Some(1232), 1232)] {
            let (length, count, is_cut) = resolve(payload, Transport::Udp);
            assert!(
                is_cut && count > 0 && (limit - 16..=limit).contains(&length),
                "{length}"
            );
        }
        let (_, count, is_cut) = resolve(Some(u16::MAX), Transport::Udp);
        assert!(count == 200 && !is_cut);
        let (_, count, is_cut) = resolve(None, Transport::Tcp);
        assert!(count == 200 && !is_cut);
    }

    #[test]
    fn the_longest_response_fits_into_a_message() {
        let mut view = node();
        view.networks[0].subnet = "10.1.0.0/16".parse().expect("a subnet");
        let tasks: Vec<String> = (0..5_000)
            .map(|n| format!("10.1.{}.{}", 1 + n / 250, n % 250))
            .collect();
        let tasks: Vec<&str> = tasks.iter().map(String::as_str).collect();
        view.services = vec![service(1, &["many"], None, &tasks)];
        let request = query("many", RecordType::A);
        let Decision::Reply(reply) = resolve(&view, at(1, "10.1.0.10"), &request, Transport::Tcp)
        else {
            panic!("no reply");
        };
        let response = message(&reply);
        assert_eq!(response.answers.len(), ADDRESSES_MAX);
        assert!(!response.truncation);
    }

    #[test]
    fn malformed_messages_get_an_error_if_they_have_a_header() {
        let index = Index::new(&node());
        let from = at(1, "10.1.0.10");
        let decide = |message: &[u8]| decide(&index, from, message, Transport::Udp, 0);
        let whole = bytes(&query("db", RecordType::A));
        for length in 0..whole.len() {
            let decision = decide(&whole[..length]);
            if length < 12 {
                assert_eq!(decision, Decision::Ignore, "{length}");
                continue;
            }
            let Decision::Reply(reply) = decision else {
                panic!("{length}: {decision:?}");
            };
            assert_eq!(reply[..2], whole[..2]);
            assert_eq!(message(&reply).response_code, ResponseCode::FormErr);
        }
        let mut response = whole.clone();
        response[2] |= 0x80;
        assert_eq!(decide(&response), Decision::Ignore);
    }

    #[test]
    fn unknown_operations_are_not_implemented() {
        let view = node();
        let from = at(1, "10.1.0.10");
        let mut request = query("db", RecordType::A);
        request.metadata.op_code = OpCode::Notify;
        assert_eq!(
            reply(&view, from, &request).response_code,
            ResponseCode::NotImp
        );
        let mut request = query("db", RecordType::A);
        let mut edns = Edns::new();
        edns.set_version(1);
        request.set_edns(edns);
        // The library gives this code the name that it has in signatures.
        let code = reply(&view, from, &request).response_code;
        assert_eq!(u16::from(code), u16::from(ResponseCode::BADVERS));
    }

    proptest! {
        #[test]
        fn no_message_causes_a_panic(
            noise in prop::collection::vec(any::<u8>(), 0..600),
            places in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
            turn in any::<usize>(),
        ) {
            let index = Index::new(&node());
            // Mostly valid messages reach more code than noise.
            let mut query = bytes(&query("tasks.db.stack", RecordType::A));
            for (place, byte) in places {
                let place = place.index(query.len());
                query[place] = byte;
            }
            for message in [noise, query] {
                for transport in [Transport::Udp, Transport::Tcp] {
                    decide(&index, at(1, "10.1.0.10"), &message, transport, turn);
                }
                failure(&message, ResponseCode::ServFail);
            }
        }
    }
}
