//! Kills the process at the step that `KILL_AT` names. With `FREEZE`, it stops there once instead, and may be
//! continued.

use std::{
    env,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use ratified::{ApiOptions, CoordinatorApi};

use rustix::process::{Signal, getpid, kill_process};

use crate::{
    paths::{Point, Tracer},
    variable,
};

static DIES_AT_NEXT_REQUEST: AtomicBool = AtomicBool::new(false);

static HAS_FROZEN: AtomicBool = AtomicBool::new(false);

fn die() {
    if env::var_os("FREEZE").is_none() {
        crate::die();
    } else if !HAS_FROZEN.swap(true, Ordering::SeqCst) {
        kill_process(getpid(), Signal::STOP).unwrap();
    }
}

pub(super) fn die_at_next_request() {
    DIES_AT_NEXT_REQUEST.store(true, Ordering::SeqCst);
}

/// A tracer runs before each request, so it can kill the process where no [`Point`] is.
pub(super) fn coordinator() -> CoordinatorApi {
    let tracer = Tracer::new(|| {
        if DIES_AT_NEXT_REQUEST.load(Ordering::SeqCst) {
            die();
        }
        None
    });
    CoordinatorApi::with_options(&variable("COORDINATOR"), ApiOptions::default().tracer(tracer)).unwrap()
}

/// Returns a hook that lets `skip` transactions pass, and kills the next one.
pub(crate) fn observer(skip: usize) -> impl Fn(Point) {
    let step = env::var("KILL_AT").ok();
    let wanted = step.as_deref().map(point);
    let is_announced = step.as_deref() == Some("announced");
    let passed = AtomicUsize::new(0);
    let acked = AtomicUsize::new(0);
    move |point| {
        passed.fetch_add(usize::from(Some(point) == wanted), Ordering::SeqCst);
        acked.fetch_add(usize::from(point == Point::Acked), Ordering::SeqCst);
        if passed.load(Ordering::SeqCst) <= skip {
            return;
        }
        if !is_announced {
            return die();
        }
        // Once its predecessors are acknowledged, a flushed transaction writes its commit record and then prepares.
        if acked.load(Ordering::SeqCst) >= skip {
            die_at_next_request();
        }
    }
}

fn point(step: &str) -> Point {
    match step {
        "begun" => Point::Begun,
        "staged" | "announced" => Point::PreCommitted,
        "prepared" => Point::Prepared,
        "committed" => Point::LocallyCommitted,
        "decided" => Point::Decided,
        "applied" => Point::Applied,
        "acked" | "lost" => Point::Acked,
        other => panic!("unknown KILL_AT {other}"),
    }
}
