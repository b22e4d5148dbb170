//! Tests with documents of other programs, and with unknown schema versions.

use super::*;

pub(super) fn foreign_documents() -> Vec<Document> {
    let now = DateTime::now();
    // Has every field of a lock, so only the schema version shows that it is foreign.
    let whole = doc! {
        "_id": "n", "v": 0, "t": 5_i64, "l": 4_i64, "h": {}, "u": now, "q": {}, "d": now, "n": "",
        "w": "", "x": [], "z": now, "purge": now,
    };
    let mut without_version = whole.clone();
    without_version.remove("v");
    vec![
        whole,
        without_version,
        // A typical hand-written lock.
        doc! { "_id": "n", "owner": "host-1", "expires": DateTime::now() },
        doc! { "_id": "n", "locked": true, "v": "1" },
        // Almost a lock, but one field has another type.
        doc! { "_id": "n", "v": 1, "t": 5_i32, "u": DateTime::now(), "q": {}, "x": [], "h": {} },
        doc! { "_id": "n", "v": 0, "u": "soon", "h": { "o": 1 }, "q": [1], "n": 7, "w": Bson::Null },
    ]
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_foreign_document_is_a_conflict_for_every_request_and_stays_unchanged() {
    for foreign in foreign_documents() {
        let fixture = Fixture::new().await;
        fixture.insert(foreign.clone()).await;
        let waiter = waiter("n", TTL);
        let token = Token::new(7).unwrap();
        for mode in [AcquireMode::Enqueue, AcquireMode::Poll, AcquireMode::Try] {
            let error = fixture.mongo.acquire(&waiter, mode).await.unwrap_err();
            assert_eq!(error.kind().code(), "CONFLICT", "{foreign}: {error}");
        }
        for (token, tombstone) in [(Some(token), false), (None, false), (None, true)] {
            let error = fixture.mongo.release(&waiter, token, tombstone).await.unwrap_err();
            assert_eq!(error.kind().code(), "CONFLICT", "{foreign}: {error}");
        }
        let error = fixture.mongo.force_release(&waiter.name, None).await.unwrap_err();
        assert_eq!(error.kind().code(), "CONFLICT", "{foreign}: {error}");
        let renewal = crate::protocol::messages::Renewal::new(waiter.clone(), token);
        // A batch has another statement than a single lease.
        for count in [1, 2] {
            let leases = vec![renewal.clone(); count];
            let renewed = fixture.mongo.renew(leases).await.unwrap().pop().unwrap();
            assert_eq!(renewed.unwrap(), crate::protocol::messages::RenewReply::Lost);
        }
        assert_eq!(fixture.document().await, foreign);
        let info = fixture.mongo.inspect(&waiter.name).await.unwrap();
        assert_eq!(info.state, crate::LockState::Foreign);
        assert!(info.token.is_none() && info.queue.is_empty());
        assert!(info.owner.unwrap().contains("_id"));
        assert!(fixture.mongo.list().await.unwrap().is_empty());
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_newer_schema_version_is_not_touched() {
    let fixture = Fixture::new().await;
    let newer = doc! { "_id": "n", "v": 2, "everything": "else" };
    fixture.insert(newer.clone()).await;
    let waiter = waiter("n", TTL);
    for mode in [AcquireMode::Enqueue, AcquireMode::Poll, AcquireMode::Try] {
        let error = fixture.mongo.acquire(&waiter, mode).await.unwrap_err();
        assert_eq!(error.kind().code(), "UNSUPPORTED", "{error}");
    }
    let error = fixture.mongo.inspect(&waiter.name).await.unwrap_err();
    assert_eq!(error.kind().code(), "UNSUPPORTED");
    let error = fixture.mongo.force_release(&waiter.name, None).await.unwrap_err();
    assert_eq!(error.kind().code(), "UNSUPPORTED");
    assert_eq!(fixture.document().await, newer);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_collation_that_mixes_up_names_is_a_conflict() {
    let fixture = Fixture::new().await;
    let store = &fixture.mongo.inner.store;
    let create = doc! {
        "create": store.collection.as_str(), "collation": { "locale": "en", "strength": 1 },
    };
    store.database().run_command(create).await.unwrap();
    expect_granted(fixture.enqueue(&waiter("name", TTL)).await);
    let error =
        fixture.mongo.acquire(&waiter("NAME", TTL), AcquireMode::Enqueue).await.unwrap_err();
    assert_eq!(error.kind().code(), "CONFLICT", "{error}");
    assert!(error.to_string().contains("collation"), "{error}");
}
