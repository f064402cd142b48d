use super::*;
use crate::control::DaemonHello;
use crate::identity::Incarnation;

const TIMERS: Timers = Timers { handshake_deadline: Millis(3_000), idle_timeout_ms: 15_000 };

fn acceptor() -> Session<()> {
    let mut session = Session::new(Role::Acceptor, TIMERS, Millis(0));
    session.handle_connected(&Hello::default(), Millis(0));
    session
}

fn frame(flags: Flags, app: AppProto, corr_id: u64) -> Frame {
    Frame::new(flags, app, TenantId(0), corr_id, json(&Hello::default()))
}

/// An acceptor in Active with stream 3 open.
fn active() -> Session<()> {
    let mut session = acceptor();
    let hello = frame(Flags::REQ, AppProto::CONTROL, 1);
    assert!(matches!(session.handle_frame(hello.clone(), Millis(0)), Ok(Event::Hello(..))));
    session.answer_hello(&hello, &hello_reply());
    let start = frame(Flags::REQ | Flags::START, AppProto::PUBSUB, 3);
    assert!(matches!(session.handle_frame(start.clone(), Millis(0)), Ok(Event::Start(_))));
    session.accept_stream(&start, ());
    session
}

fn hello_reply() -> HelloReply {
    let daemon = DaemonHello::new("a", Incarnation::default(), crate::record::VERSION);
    HelloReply::new(daemon, 32)
}

#[test]
fn hello_establishes_a_session() {
    let mut dialer = Session::<()>::new(Role::Dialer, TIMERS, Millis(0));
    let hello = dialer.handle_connected(&Hello::default(), Millis(0)).unwrap();
    let mut acceptor = acceptor();
    let Ok(Event::Hello(frame, _)) = acceptor.handle_frame(hello, Millis(1)) else { panic!("no HELLO") };
    let reply = hello_reply();
    let answer = acceptor.answer_hello(&frame, &reply);
    assert_eq!(dialer.handle_frame(answer, Millis(2)), Ok(Event::HelloAccepted(reply)));
    assert_eq!((dialer.state(), acceptor.state()), (State::Active, State::Active));
}

/// C-3
#[test]
fn f3_illegal_frames_change_nothing() {
    use AppProto as A;
    let start = Flags::REQ | Flags::START;
    let tenant = Frame { tenant: TenantId(9), ..frame(Flags::REQ, A::PUBSUB, 3) };
    for (case, illegal) in [
        ("RESP where nothing was asked", frame(Flags::RESP, A::PUBSUB, 2)),
        ("a second START", frame(start, A::PUBSUB, 3)),
        ("END on a stream that never started", frame(Flags::REQ | Flags::END, A::PUBSUB, 9)),
        ("a request on a stream that never started", frame(Flags::REQ, A::PUBSUB, 9)),
        ("the acceptor's own numbers", frame(start, A::PUBSUB, 4)),
        ("corr_id 0", frame(start, A::PUBSUB, 0)),
        ("an unknown protocol", frame(start, AppProto(700), 5)),
        ("START on control", frame(start, A::CONTROL, 5)),
        ("an EVENT nobody asked for", frame(Flags::EVENT, A::PUBSUB, 3)),
        ("REQ and RESP at once", frame(Flags::REQ | Flags::RESP, A::PUBSUB, 3)),
        ("none of the three", frame(Flags::END, A::PUBSUB, 3)),
        ("compressed", frame(Flags::REQ | Flags::COMP, A::PUBSUB, 3)),
        ("another protocol in mid-stream", frame(Flags::REQ, A::GOSSIP, 3)),
        ("another tenant in mid-stream", tenant),
        ("an answer that asks for an acknowledgement", frame(Flags::RESP | Flags::ACK_REQ, A::PUBSUB, 2)),
        ("an answer that opens a stream", frame(Flags::RESP | Flags::START, A::PUBSUB, 5)),
        ("a request on a number of ours", frame(Flags::REQ, A::PUBSUB, 2)),
        ("a request on corr_id 0", frame(Flags::REQ, A::PUBSUB, 0)),
        ("a ping that asks for an acknowledgement", frame(Flags::REQ | Flags::ACK_REQ, A::CONTROL, 5)),
        ("an overlong ping", Frame { payload: vec![0; 65].into(), ..frame(Flags::REQ, A::CONTROL, 5) }),
    ] {
        let mut session = active();
        let rejection = session.handle_frame(illegal, Millis(1)).unwrap_err();
        assert_eq!(rejection.status.code(), 400, "{case}");
        assert_eq!((session.state(), session.streams().count()), (State::Active, 1), "{case}");
    }
}

#[test]
fn hello_comes_first() {
    for (case, early) in [
        ("a stream", frame(Flags::REQ | Flags::START, AppProto::PUBSUB, 1)),
        ("an answer", frame(Flags::RESP, AppProto::CONTROL, 1)),
        ("not JSON", Frame { payload: Bytes::from_static(b"hello"), ..frame(Flags::REQ, AppProto::CONTROL, 1) }),
    ] {
        let mut session = acceptor();
        assert_eq!(session.handle_frame(early, Millis(0)).unwrap_err().status.code(), 400, "{case}");
        assert_eq!(session.state(), State::Handshake, "{case}");
    }
}

#[test]
fn a_rejected_hello_is_not_answered() {
    for code in [400, 429, 503] {
        let mut session: Session<()> = Session::new(Role::Dialer, TIMERS, Millis(0));
        session.handle_connected(&Hello::default(), Millis(0));
        let rejection = Frame { code, ..frame(Flags::RESP | Flags::END, AppProto::CONTROL, 1) };
        assert_eq!(session.handle_frame(rejection.clone(), Millis(0)), Ok(Event::HelloRejected(rejection)));
    }
}

#[test]
fn late_frames_of_an_ended_stream_are_ignored() {
    let mut session = active();
    session.close_stream(3);
    assert_eq!(session.handle_frame(frame(Flags::REQ, AppProto::PUBSUB, 3), Millis(0)), Ok(Event::Ignored));
    assert_eq!(
        session.handle_frame(Frame { code: 503, ..frame(Flags::RESP, AppProto::PUBSUB, 2) }, Millis(0)),
        Ok(Event::Ignored)
    );
}

#[test]
fn streams_are_bounded() {
    let mut session = active();
    let codes: Vec<_> = (2..MAX_STREAMS as u64 + 2)
        .filter_map(|n| {
            let start = frame(Flags::REQ | Flags::START, AppProto::PUBSUB, 2 * n + 1);
            let answer = session.handle_frame(start.clone(), Millis(0));
            if answer.is_ok() {
                session.accept_stream(&start, ());
            }
            answer.err().map(|rejection| rejection.status.code())
        })
        .collect();
    assert_eq!((codes, session.streams().count()), (vec![429], MAX_STREAMS));
}

/// I-2: the dialer sends a ping after a third of the idle timeout.
#[test]
fn silent_sessions_time_out() {
    let mut silent = acceptor();
    assert_eq!(silent.poll_timeout(), Some(Millis(3_000)));
    assert_eq!(
        (silent.handle_timeout(Millis(2_999)), silent.handle_timeout(Millis(3_000))),
        (Ok(TimerAction::Nothing), Err(Reason::Timeout))
    );

    let mut idle = active();
    assert_eq!(idle.poll_timeout(), Some(Millis(15_000)));
    assert_eq!(
        (idle.handle_timeout(Millis(14_999)), idle.handle_timeout(Millis(15_000))),
        (Ok(TimerAction::Nothing), Err(Reason::Timeout))
    );

    let mut dialer = Session::<()>::new(Role::Dialer, TIMERS, Millis(0));
    dialer.handle_connected(&Hello::default(), Millis(0));
    let reply = hello_reply();
    let welcome = Frame { code: 200, payload: json(&reply), ..frame(Flags::RESP, AppProto::CONTROL, 1) };
    assert!(dialer.handle_frame(welcome, Millis(0)).is_ok());
    assert_eq!(dialer.poll_timeout(), Some(Millis(5_000)));
    let Ok(TimerAction::Ping(ping)) = dialer.handle_timeout(Millis(5_000)) else { panic!("no ping") };
    dialer.handle_sent(Millis(5_000));
    assert_eq!(dialer.handle_timeout(Millis(6_000)), Ok(TimerAction::Nothing), "one ping at a time");
    let mut answered = Frame::response(&ping, 200, true, Bytes::new());
    answered.flags = Flags::RESP | Flags::END;
    assert_eq!(dialer.handle_frame(answered, Millis(6_000)), Ok(Event::Pong(Millis(5_000))));
    assert_eq!(dialer.poll_timeout(), Some(Millis(11_000)));
}

#[test]
fn regular_pings_depend_neither_on_traffic_nor_on_a_long_idle_timeout() {
    let mut session = active();
    session.set_idle_timeout(600_000);
    session.ping_regularly(5_000, Millis(0));
    assert_eq!(session.poll_early_ping(Millis(2_499)), None);
    assert_eq!(session.poll_timeout(), Some(Millis(5_000)));
    let ping = session.poll_early_ping(Millis(2_500)).unwrap();
    assert_eq!(session.poll_early_ping(Millis(5_000)), None, "one ping at a time");
    let pong = Frame::response(&ping, 200, true, Bytes::new());
    assert_eq!(session.handle_frame(pong, Millis(3_000)), Ok(Event::Pong(Millis(2_500))));
    assert_eq!(session.poll_timeout(), Some(Millis(7_750)));
    assert!(matches!(session.handle_timeout(Millis(7_750)), Ok(TimerAction::Ping(_))));
}

/// C-3
#[test]
fn backoff_ends_after_its_delay() {
    let mut session = active();
    session.back_off(500, Millis(100));
    assert_eq!((session.state(), session.poll_timeout()), (State::Backoff, Some(Millis(600))));
    assert_eq!(session.handle_timeout(Millis(600)), Ok(TimerAction::Resume));
    assert_eq!(session.state(), State::Active);
}

/// Otherwise the hub would spin. The peer answers pings with anything but a pong.
#[test]
fn the_next_deadline_is_always_in_the_future() {
    let mut dialer = Session::<()>::new(Role::Dialer, TIMERS, Millis(0));
    dialer.handle_connected(&Hello::default(), Millis(0));
    let reply = Frame { code: 200, ..Frame::new(Flags::RESP, AppProto::CONTROL, TenantId(0), 1, json(&hello_reply())) };
    assert!(matches!(dialer.handle_frame(reply, Millis(0)), Ok(Event::HelloAccepted(_))));
    let mut pings = 0;
    let mut ended = None;
    for now in (0..60_000).map(Millis) {
        if (5_001..40_000).contains(&now.0) && now.0.is_multiple_of(1_000) {
            let _illegal = dialer.handle_frame(frame(Flags::EVENT, AppProto::PUBSUB, 2), now);
        }
        dialer.handle_sent(now);
        match dialer.handle_timeout(now) {
            Ok(TimerAction::Ping(_)) => pings += 1,
            Ok(_) => {}
            Err(reason) => {
                ended = Some((now, reason));
                break;
            }
        }
        assert!(dialer.poll_timeout().is_some_and(|at| at > now), "at {now:?}");
    }
    assert_eq!((pings, ended), (1, Some((Millis(39_000 + 15_000), Reason::Timeout))));
}

#[test]
fn a_response_for_another_tenant_is_illegal() {
    let mut session = active();
    let start = session.open_stream(AppProto::GOSSIP, TenantId(1), Bytes::new(), Bytes::new(), ()).unwrap();
    let answer =
        |tenant| Frame { code: 200, tenant: TenantId(tenant), ..frame(Flags::RESP, AppProto::GOSSIP, start.corr_id) };
    assert_eq!(session.handle_frame(answer(2), Millis(0)).unwrap_err().status, Status::BadRequest);
    assert!(matches!(session.handle_frame(answer(1), Millis(0)), Ok(Event::Response(_))));
}

/// A session in each state. The other side has opened a stream on protocol 1 with id 3 (4 if this side dialed), and
/// used a lower id before. This side has opened one on protocol 3.
fn in_every_state() -> Vec<(&'static str, Session<()>)> {
    let idle = Session::new(Role::Acceptor, TIMERS, Millis(0));
    let mut dialing = Session::new(Role::Dialer, TIMERS, Millis(0));
    dialing.handle_connected(&Hello::default(), Millis(0));
    let mut dialer = Session::new(Role::Dialer, TIMERS, Millis(0));
    dialer.handle_connected(&Hello::default(), Millis(0));
    let welcome = Frame { code: 200, payload: json(&hello_reply()), ..frame(Flags::RESP, AppProto::CONTROL, 1) };
    assert!(dialer.handle_frame(welcome, Millis(0)).is_ok());
    for corr_id in [2, 4] {
        let start = frame(Flags::REQ | Flags::START, AppProto::PUBSUB, corr_id);
        assert!(matches!(dialer.handle_frame(start.clone(), Millis(0)), Ok(Event::Start(_))));
        dialer.accept_stream(&start, ());
    }
    dialer.close_stream(2);
    let mut open = active();
    let mut backoff = active();
    let mut closed = active();
    for session in [&mut open, &mut backoff, &mut dialer] {
        assert!(session.open_stream(AppProto::GOSSIP, TenantId(0), Bytes::new(), Bytes::new(), ()).is_some());
    }
    backoff.back_off(1_000, Millis(0));
    closed.close();
    vec![
        ("idle", idle),
        ("handshake", acceptor()),
        ("handshake of the dialer", dialing),
        ("active", open),
        ("active, dialed", dialer),
        ("backoff", backoff),
        ("closed", closed),
    ]
}

/// State, protocols, flags, stream ids, event.
type Allowed = (&'static str, &'static [u16], &'static str, &'static [u64], &'static str);

/// All legal frames: state, protocols, flags, stream ids and the resulting event. Flags after a `+` are optional.
const ALLOWED: &[Allowed] = &[
    ("handshake", &[0], "REQ", &[0, 1, 2, 3, 4, 5, 6], "hello"),
    ("handshake of the dialer", &[0], "RESP+END", &[1], "hello accepted"),
    ("active", &[0], "REQ", &[0, 1, 2, 3, 4, 5, 6], "ping"),
    ("active", &[1, 2, 3, 4, 5], "REQ|START+END+ACK_REQ+APP_E2E", &[5], "start"),
    ("active", &[1], "REQ+ACK_REQ+APP_E2E", &[3], "request"),
    ("active", &[1], "REQ|END+ACK_REQ+APP_E2E", &[3], "end"),
    ("active", &[1, 2, 3, 4, 5, 700, 0xffff], "REQ+END+ACK_REQ+APP_E2E", &[1], "ignored"),
    ("active", &[3], "RESP+END+APP_E2E", &[2], "response"),
    ("active, dialed", &[0], "REQ", &[0, 1, 2, 3, 4, 5, 6], "ping"),
    ("active, dialed", &[1, 2, 3, 4, 5], "REQ|START+END+ACK_REQ+APP_E2E", &[6], "start"),
    ("active, dialed", &[1], "REQ+ACK_REQ+APP_E2E", &[4], "request"),
    ("active, dialed", &[1], "REQ|END+ACK_REQ+APP_E2E", &[4], "end"),
    ("active, dialed", &[1, 2, 3, 4, 5, 700, 0xffff], "REQ+END+ACK_REQ+APP_E2E", &[2], "ignored"),
    ("active, dialed", &[3], "RESP+END+APP_E2E", &[3], "response"),
];

const NAMED: [(&str, Flags); 8] = [
    ("REQ", Flags::REQ),
    ("RESP", Flags::RESP),
    ("EVENT", Flags::EVENT),
    ("START", Flags::START),
    ("END", Flags::END),
    ("ACK_REQ", Flags::ACK_REQ),
    ("COMP", Flags::COMP),
    ("APP_E2E", Flags::APP_E2E),
];

fn fits(pattern: &str, flags: Flags) -> bool {
    let named = |name: &str| NAMED.iter().find(|(known, _)| *known == name).unwrap().1;
    let mut parts = pattern.split('+');
    let must = parts.next().unwrap().split('|').map(named).fold(Flags::default(), |all, flag| all | flag);
    let may = parts.map(named).fold(Flags::default(), |all, flag| all | flag);
    flags.without(may.without(must)) == must
}

fn what(event: &Event) -> &'static str {
    match event {
        Event::Hello(..) => "hello",
        Event::HelloAccepted(_) => "hello accepted",
        Event::HelloRejected(_) => "hello rejected",
        Event::Ping(_) => "ping",
        Event::Pong(_) => "pong",
        Event::Start(_) => "start",
        Event::Request(_) => "request",
        Event::End(_) => "end",
        Event::Response(_) => "response",
        Event::Ignored => "ignored",
    }
}

/// F9: every protocol, flag and kind of stream in every state, compared with the table above. F3: a rejected frame
/// changes no field of the session.
#[test]
fn f9_every_protocol_flag_and_state_against_the_table() {
    let apps = [0, 1, 2, 3, 4, 5, 700, 0xffff];
    let mut seen = std::collections::BTreeMap::<&str, u32>::new();
    let sessions = in_every_state();
    let states = sessions.iter().map(|(state, _)| *state);
    let frames: Vec<_> =
        states.flat_map(|state| (0..=0xff_u16).map(move |bits| (state, Flags::from_bits(bits)))).collect();
    let streams = apps.iter().flat_map(|app| (0..=6_u64).map(move |corr_id| (*app, corr_id)));
    for ((app, corr_id), (state, flags)) in streams.flat_map(|stream| frames.iter().map(move |frame| (stream, *frame)))
    {
        let (_, mut session) = sessions.iter().find(|(name, _)| *name == state).unwrap().clone();
        let payload = if state == "handshake of the dialer" { json(&hello_reply()) } else { json(&Hello::default()) };
        let frame = Frame { code: 200, payload, ..frame(flags, AppProto(app), corr_id) };
        let before = format!("{session:?}");
        let got = session.handle_frame(frame, Millis(0));
        let table = if state == "backoff" { "active" } else { state };
        let want = ALLOWED
            .iter()
            .find(|(name, apps, pattern, streams, _)| {
                *name == table && apps.contains(&app) && streams.contains(&corr_id) && fits(pattern, flags)
            })
            .map(|(.., event)| *event);
        assert_eq!(got.as_ref().ok().map(what), want, "{state}: {flags:?} of protocol {app} on {corr_id}");
        if let Err(rejection) = got {
            assert_eq!(rejection.status.code(), 400);
            assert_eq!(format!("{session:?}"), before, "{state}: {flags:?} of protocol {app} on {corr_id}");
        }
        *seen.entry(want.unwrap_or("rejected")).or_default() += 1;
    }
    assert_eq!(seen.len(), 9, "every outcome occurs: {seen:?}");
}

/// F3
#[test]
fn f3_a_start_above_the_limit_adds_no_stream() {
    let mut session = active();
    for n in 2..=MAX_STREAMS as u64 {
        let start = frame(Flags::REQ | Flags::START, AppProto::PUBSUB, 2 * n + 1);
        assert!(session.handle_frame(start.clone(), Millis(0)).is_ok());
        session.accept_stream(&start, ());
    }
    let before: Vec<u64> = session.streams().map(|(corr_id, _)| corr_id).collect();
    for n in 0..1_000 {
        let start = frame(Flags::REQ | Flags::START, AppProto::PUBSUB, 1_001 + 2 * n);
        assert_eq!(session.handle_frame(start, Millis(0)).unwrap_err().status.code(), 429);
    }
    assert_eq!(
        (before.len(), session.streams().map(|(corr_id, _)| corr_id).collect::<Vec<_>>()),
        (MAX_STREAMS, before)
    );
}

/// S6: on either side, and no id is used twice.
#[test]
fn s6_corr_id_never_wraps() {
    for (role, last) in [(Role::Dialer, u64::MAX), (Role::Acceptor, u64::MAX - 1)] {
        let (_, mut session) =
            in_every_state().into_iter().find(|(name, s)| name.starts_with("active") && s.role == role).unwrap();
        session.skip_to(last - 2);
        let mut open = || session.open_stream(AppProto::GOSSIP, TenantId(0), Bytes::new(), Bytes::new(), ());
        assert_eq!(
            [open(), open(), open(), open()].map(|start| start.map(|s| s.corr_id)),
            [Some(last - 2), Some(last), None, None]
        );
        if role == Role::Dialer {
            assert_eq!(
                session.handle_timeout(Millis(5_000)),
                Ok(TimerAction::OutOfStreamIds),
                "no id is left for a ping"
            );
        }
    }
    let mut session = active();
    let start = |corr_id| frame(Flags::REQ | Flags::START, AppProto::PUBSUB, corr_id);
    assert!(matches!(session.handle_frame(start(u64::MAX), Millis(0)), Ok(Event::Start(_))));
    session.accept_stream(&start(u64::MAX), ());
    for corr_id in [u64::MAX, 1, 3, 5, u64::MAX - 2] {
        assert_eq!(session.handle_frame(start(corr_id), Millis(0)).unwrap_err().status.code(), 400, "{corr_id}");
    }
    assert!(matches!(
        session.handle_frame(frame(Flags::REQ, AppProto::PUBSUB, u64::MAX), Millis(0)),
        Ok(Event::Request(_))
    ));
    assert!(session.handle_frame(frame(Flags::REQ, AppProto::CONTROL, 5), Millis(0)).is_ok(), "a ping is still legal");
}

/// S6: late frames of an ended stream are ignored.
#[test]
fn s6_corr_id_is_not_reused() {
    let mut session = active();
    session.close_stream(3);
    let start = frame(Flags::REQ | Flags::START, AppProto::PUBSUB, 3);
    assert_eq!(session.handle_frame(start, Millis(0)).unwrap_err().status.code(), 400);
    assert_eq!(session.handle_frame(frame(Flags::REQ, AppProto::PUBSUB, 3), Millis(0)), Ok(Event::Ignored));
    assert_eq!(session.streams().count(), 0);
}

/// F4
#[test]
fn f4_the_longest_backoff_does_not_overflow() {
    for (delay, now) in [(u64::MAX, 0), (u64::MAX, u64::MAX), (1, u64::MAX - 1)] {
        let mut session = active();
        session.back_off(delay, Millis(now));
        assert_eq!(session.state(), State::Backoff);
        for hour in [0, 3_600_000, u64::MAX] {
            let _ = session.handle_timeout(Millis(now).after(hour));
            let _ = session.poll_timeout();
        }
    }
}
