mod suite;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use openraft::EntryPayload;
use openraft::raft::{AppendError, ConflictHint};
use serde::Serialize;
use weft_model::command::{Command, Proposal};
use weft_model::{NodeId, codec};

use crate::log::{
    AppendRequest, AppendResult, Entry, LogId, Membership, Payload, RaftMember, SnapshotMeta,
    StoredMembership, TransferLeaderRequest, Vote, VoteRequest, VoteResponse, frozen,
};
use crate::wire::{Blob, Request, Response, SnapshotPiece};

/// Name and bytes of every Raft message and record, as protocol 8 defines them.
const GOLDEN: &str = include_str!("golden.txt");

fn log_id(index: u64) -> LogId {
    LogId::new(*Vote::new(300, 2).leader_id(), index)
}

fn peer(number: u8) -> RaftMember {
    RaftMember {
        node: NodeId::new([number; 10]),
        addr: ([198, 18, 0, number], 2377).into(),
    }
}

/// Two voters, of which the second is being replaced by the third, and a learner.
fn membership() -> Membership {
    let voters = vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 70_000])];
    let nodes = [(1, peer(1)), (2, peer(2)), (5, peer(5)), (70_000, peer(7))];
    Membership::new(voters, BTreeMap::from(nodes)).unwrap()
}

fn entries() -> [Entry; 3] {
    let proposal = Proposal {
        by: None,
        request: [9; 16],
        time_ms: 1_800_000_000_000,
        command: Command::RemoveNode {
            id: NodeId::new([3; 10]),
        },
    };
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Payload(Arc::new(proposal))),
        EntryPayload::Membership(membership()),
    ];
    let mut index = 250;
    payloads.map(|payload| {
        index += 1;
        let log_id = log_id(index);
        Entry { log_id, payload }
    })
}

fn snapshot_meta() -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(log_id(1_000_000_000_007)),
        last_membership: StoredMembership::new(Some(log_id(253)), membership()),
    }
}

fn requests() -> Vec<(&'static str, Request)> {
    let vote = Vote::new_committed(300, 2);
    let append = |entries| {
        let request = AppendRequest {
            vote,
            prev_log_id: Some(log_id(250)),
            entries,
            leader_commit: Some(log_id(249)),
        };
        request.into()
    };
    let ask = |is_transfer: bool| {
        let request = VoteRequest {
            leadership_transfer_from: is_transfer.then_some(vote),
            ..VoteRequest::new(Vote::new(301, 70_000), Some(log_id(253)))
        };
        request.into()
    };
    let piece = SnapshotPiece {
        vote: vote.into(),
        meta: snapshot_meta().into(),
        total: 70_000,
        offset: 3,
        data: Blob(vec![1, 2, 3]),
    };
    let transfer = TransferLeaderRequest::new(vote, 70_000, Some(log_id(253)));
    vec![
        ("Append", Request::Append(append(entries().into()))),
        ("Heartbeat", Request::Append(append(Vec::new()))),
        ("Vote", Request::Vote(ask(false))),
        ("VoteForTransfer", Request::Vote(ask(true))),
        ("PreVote", Request::PreVote(ask(false))),
        ("Snapshot", Request::Snapshot(Box::new(piece))),
        ("TransferLeader", Request::TransferLeader(transfer.into())),
    ]
}

fn responses() -> Vec<(&'static str, Response)> {
    let vote = Vote::new(301, 70_000);
    let append = |result: AppendResult| Response::Append(result.into());
    let answer = |granted| {
        let response = VoteResponse::new(vote, Some(log_id(253)), granted);
        Response::Vote(response.into())
    };
    let stored = Some(log_id(252).into());
    let conflict = AppendError::Conflict {
        log_id: log_id(250),
        hint: Some(ConflictHint::new(vec![log_id(249)])),
    };
    vec![
        ("Success", append(Ok(Some(log_id(253))))),
        (
            "PartialSuccess",
            Response::Append(frozen::AppendResponse::PartialSuccess(stored)),
        ),
        ("Conflict", append(Err(conflict))),
        ("HigherVote", append(Err(AppendError::HigherVote(vote)))),
        ("Granted", answer(true)),
        ("Denied", answer(false)),
        (
            "SnapshotInstalled",
            Response::SnapshotInstalled(vote.into()),
        ),
    ]
}

fn line<T: Serialize>(text: &mut String, name: &str, value: &T) {
    write!(text, "{name} ").unwrap();
    for byte in codec::encode(value).unwrap() {
        write!(text, "{byte:02x}").unwrap();
    }
    text.push('\n');
}

#[test]
fn raft_encodings_are_stable() {
    let mut written = String::new();
    for (name, request) in requests() {
        line(&mut written, name, &request);
    }
    for (name, response) in responses() {
        line(&mut written, name, &response);
    }
    let [blank, normal, change] = entries().map(frozen::Entry::from);
    line(&mut written, "BlankEntry", &blank);
    line(&mut written, "NormalEntry", &normal);
    line(&mut written, "MembershipEntry", &change);
    let id = frozen::LogId::from(log_id(253));
    line(&mut written, "StoredLogId", &id);
    let vote = frozen::Vote::from(Vote::new_committed(300, 2));
    line(&mut written, "StoredVote", &vote);
    for (name, meta) in [
        ("SnapshotMeta", snapshot_meta()),
        ("EmptySnapshotMeta", SnapshotMeta::default()),
    ] {
        line(&mut written, name, &frozen::SnapshotMeta::from(meta));
    }
    assert_eq!(
        written, GOLDEN,
        "other versions could not read this; new bytes:\n{written}"
    );
}

#[test]
fn raft_messages_round_trip() {
    // Convert to openraft's types and back.
    let received = |request| match request {
        Request::Append(request) => Request::Append(AppendRequest::from(request).into()),
        Request::Vote(request) => Request::Vote(VoteRequest::from(request).into()),
        Request::PreVote(request) => Request::PreVote(VoteRequest::from(request).into()),
        Request::Snapshot(piece) => Request::Snapshot(Box::new(SnapshotPiece {
            vote: Vote::from(piece.vote).into(),
            meta: SnapshotMeta::from(piece.meta).into(),
            ..*piece
        })),
        Request::TransferLeader(request) => {
            Request::TransferLeader(TransferLeaderRequest::from(request).into())
        }
        other => other,
    };
    for (name, request) in requests() {
        let bytes = codec::encode(&request).unwrap();
        let request = received(codec::decode(&bytes).unwrap());
        assert_eq!(codec::encode(&request).unwrap(), bytes, "{name}");
    }
    let received = |response| match response {
        Response::Vote(response) => Response::Vote(VoteResponse::from(response).into()),
        other => other,
    };
    for (name, response) in responses() {
        let bytes = codec::encode(&response).unwrap();
        let response = received(codec::decode(&bytes).unwrap());
        assert_eq!(codec::encode(&response).unwrap(), bytes, "{name}");
    }
}

#[test]
fn voter_without_address_is_rejected() {
    let [.., change] = entries().map(frozen::Entry::from);
    let mut bytes = codec::encode(&change).unwrap();
    // Position of the first voter.
    let at = bytes.windows(5).position(|part| part == [2, 2, 1, 2, 2]);
    bytes[at.unwrap() + 2] = 0;
    let refused = codec::decode::<frozen::Entry>(&bytes).unwrap_err();
    assert!(
        matches!(refused, codec::CodecError::Malformed(_)),
        "{refused}"
    );
}

#[test]
fn append_responses_refer_to_their_request() {
    use frozen::AppendResponse::{Conflict, HigherVote, PartialSuccess, Success};
    let (previous, last) = (log_id(250), log_id(253));
    let partial = |index| PartialSuccess(Some(log_id(index).into()));
    let conflict = AppendError::Conflict {
        log_id: previous,
        hint: None,
    };
    let vote = Vote::new(301, 70_000);
    for (response, expected) in [
        (Success, Some(Ok(Some(last)))),
        (partial(252), Some(Ok(Some(log_id(252))))),
        (partial(249), None),
        (partial(254), None),
        (Conflict, Some(Err(conflict))),
        (
            HigherVote(vote.into()),
            Some(Err(AppendError::HigherVote(vote))),
        ),
    ] {
        let result = response.to_result(Some(previous), Some(last));
        assert_eq!(result, expected, "{response:?}");
    }
    // The start of a log cannot conflict.
    assert_eq!(Conflict.to_result(None, Some(last)), None);
}

#[test]
fn vote_request_names_the_leader_that_hands_over() {
    for leadership_transfer_from in [None, Some(Vote::new_committed(300, 2))] {
        let sent = VoteRequest {
            leadership_transfer_from,
            ..VoteRequest::new(Vote::new(301, 70_000), Some(log_id(253)))
        };
        let encoded = frozen::VoteRequest::from(sent.clone());
        assert_eq!(VoteRequest::from(encoded), sent);
    }
}

#[test]
fn silent_follower_is_tried_ten_times_per_second() {
    let config = super::timers::settings(&Default::default(), &Default::default()).unwrap();
    let pauses = config.build_backoff().map(|pause| pause.as_millis());
    let pauses: Vec<_> = pauses.take(100_000).collect();
    assert_eq!(pauses[..3], [10, 25, 50]);
    assert_eq!(pauses[5..], [100; 99_995]);
}
