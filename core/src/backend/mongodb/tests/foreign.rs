//! Tests with documents of other programs, and with unknown layouts.

use super::*;

fn shapes() -> Vec<Document> {
    let now = DateTime::now();
    // Has every field of a lock, so only the layout shows that it is foreign.
    let whole = doc! {
        "_id": "n", "v": 0, "t": 5_i64, "l": 4_i64, "h": {}, "u": now, "q": {}, "d": now, "n": "",
        "w": "", "x": [], "z": now, "purge": now,
    };
    let mut without_layout = whole.clone();
    without_layout.remove("v");
    vec![
        whole,
        without_layout,
        // A typical hand-written lock.
        doc! { "_id": "n", "owner": "host-1", "expires": DateTime::now() },
        doc! { "_id": "n", "locked": true, "v": "1" },
        // Almost a lock, but one field has another type.
        doc! { "_id": "n", "v": 1, "t": 5_i32, "u": DateTime::now(), "q": {}, "x": [], "h": {} },
        doc! { "_id": "n", "v": 0, "u": "soon", "h": { "o": 1 }, "q": [1], "n": 7, "w": Bson::Null },
    ]
}

#[tokio::test]
async fn g1_a_foreign_document_is_a_conflict_for_every_step_and_stays_as_it_was() {
    for shape in shapes() {
        let scene = Scene::new().await;
        scene.insert(shape.clone()).await;
        let waiter = waiter("n", TTL);
        let token = Token::new(7).unwrap();
        for mode in [AcquireMode::Enqueue, AcquireMode::Poll, AcquireMode::Try] {
            let error = scene.mongo.acquire(&waiter, mode).await.unwrap_err();
            assert_eq!(error.kind().code(), "CONFLICT", "{shape}: {error}");
        }
        for (token, tombstone) in [(Some(token), false), (None, false), (None, true)] {
            let error = scene.mongo.release(&waiter, token, tombstone).await.unwrap_err();
            assert_eq!(error.kind().code(), "CONFLICT", "{shape}: {error}");
        }
        let error = scene.mongo.force_release(&waiter.name).await.unwrap_err();
        assert_eq!(error.kind().code(), "CONFLICT", "{shape}: {error}");
        let renewal = crate::protocol::messages::Renewal::new(waiter.clone(), token);
        let renewed = scene.mongo.renew(vec![renewal]).await.unwrap().pop().unwrap();
        assert_eq!(renewed.unwrap(), crate::protocol::messages::RenewReply::Lost);
        assert_eq!(scene.document().await, shape);
        let info = scene.mongo.inspect(&waiter.name).await.unwrap();
        assert_eq!(info.state, crate::LockState::Foreign);
        assert!(info.token.is_none() && info.queue.is_empty());
        assert!(info.owner.unwrap().contains("_id"));
        assert!(scene.mongo.list().await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn g1_a_newer_layout_is_not_touched() {
    let scene = Scene::new().await;
    let newer = doc! { "_id": "n", "v": 2, "everything": "else" };
    scene.insert(newer.clone()).await;
    let waiter = waiter("n", TTL);
    for mode in [AcquireMode::Enqueue, AcquireMode::Poll, AcquireMode::Try] {
        let error = scene.mongo.acquire(&waiter, mode).await.unwrap_err();
        assert_eq!(error.kind().code(), "UNSUPPORTED", "{error}");
    }
    let error = scene.mongo.inspect(&waiter.name).await.unwrap_err();
    assert_eq!(error.kind().code(), "UNSUPPORTED");
    let error = scene.mongo.force_release(&waiter.name).await.unwrap_err();
    assert_eq!(error.kind().code(), "UNSUPPORTED");
    assert_eq!(scene.document().await, newer);
}

#[tokio::test]
async fn g1_a_collation_that_mixes_up_names_is_a_conflict() {
    let scene = Scene::new().await;
    let store = &scene.mongo.shared.store;
    let create = doc! {
        "create": store.collection.as_str(), "collation": { "locale": "en", "strength": 1 },
    };
    store.database.run_command(create).await.unwrap();
    granted(scene.intro(&waiter("name", TTL)).await);
    let error = scene.mongo.acquire(&waiter("NAME", TTL), AcquireMode::Enqueue).await.unwrap_err();
    assert_eq!(error.kind().code(), "CONFLICT", "{error}");
    assert!(error.to_string().contains("collation"), "{error}");
}
