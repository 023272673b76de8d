//! Single-threaded tests of the state machine that tracks each held lease (`Slots`).

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::*;
use crate::claim::slot::{Lost, Slots};

fn token(expiry_micros: i64) -> Token {
    Token::written(expiry_micros, Some(2))
}

#[test]
fn settlement_uses_token_left_by_renewal() {
    for (succeeded, left) in [(true, 20), (false, 10)] {
        let slots = Slots::default();
        let key = slots.insert(Value::Int(1), token(10));
        let extension = slots.begin_extend(key, |held| held).unwrap();
        let mut settle = pin!(slots.begin_settle(key));
        let mut context = Context::from_waker(Waker::noop());
        assert!(settle.as_mut().poll(&mut context).is_pending());
        if succeeded {
            extension.held_with(token(20));
        } else {
            // The statement failed, so its outcome is unknown.
            drop(extension);
        }
        let Poll::Ready(Ok(settling)) = settle.as_mut().poll(&mut context) else {
            panic!("the settlement should be ready once the renewal has ended");
        };
        assert_eq!(settling.token, token(left));
    }
}

#[test]
fn lost_slot_fails_every_later_use() {
    let slots = Slots::default();
    let key = slots.insert(Value::Int(1), token(10));
    slots.begin_extend(key, |held| held).unwrap().lost();
    assert!(slots.is_lost(key));
    assert!(slots.begin_extend(key, |held| held).is_none());
    assert_eq!(slots.begin_settle_nowait(key).unwrap_err(), Lost);
}

#[test]
fn nowait_settlement_uses_held_token() {
    let slots = Slots::default();
    let key = slots.insert(Value::Int(1), token(10));
    let extension = slots.begin_extend(key, |held| held).unwrap();
    let settling = slots.begin_settle_nowait(key).unwrap();
    assert_eq!(settling.token, token(10));
    extension.held_with(token(20));
    // The renewal ended during a settlement and must not overwrite its state.
    assert!(slots.held_keys().is_empty());
    drop(settling);
    assert_eq!(slots.held_keys(), [key]);
}

#[test]
fn slots_are_reused_and_not_renewed_while_settling() {
    let slots = Slots::default();
    let first = slots.insert(Value::Int(1), token(10));
    let second = slots.insert(Value::Int(2), token(10));
    let settling = slots.begin_settle_nowait(first).unwrap();
    assert_eq!(slots.held_keys(), [second]);
    settling.done();
    assert_eq!(slots.insert(Value::Int(3), token(30)), first);
}
