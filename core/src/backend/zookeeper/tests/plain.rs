//! Tests for the plain layout, where a successor in a new lock directory gets the same path.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;
use crate::protocol::messages::{ReleaseReply, RenewReply, Renewal};

/// Atomically replaces the lock directory with one that has a node of another session.
async fn replace_directory(fixture: &Fixture, successor: &str) {
    let (directory, acls) = (fixture.directory(), zk::Acls::anyone_all());
    let mut multi = fixture.raw.new_multi_writer();
    for node in fixture.nodes().await {
        multi.add_delete(&format!("{directory}/{node}"), None).unwrap();
    }
    multi.add_delete(&directory, None).unwrap();
    multi.add_create(&directory, b"", &zk::CreateMode::Persistent.with_acls(acls)).unwrap();
    multi.add_create(successor, b"", &zk::CreateMode::Ephemeral.with_acls(acls)).unwrap();
    multi.commit().await.unwrap();
}

fn path_of(fixture: &Fixture, waiter: &LockRequest) -> String {
    fixture.zookeeper.inner.nodes.lock()[&waiter.owner].path().unwrap().to_owned()
}

async fn renew(fixture: &Fixture, renewal: Renewal) -> RenewReply {
    let replies = expect_soon("a renewal", fixture.zookeeper.renew(vec![renewal])).await;
    replies.unwrap().remove(0).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_holder_neither_renews_nor_deletes_the_node_of_its_successor() {
    for (is_confirmation, is_readable) in [(false, true), (true, true), (false, false)] {
        let fixture = Fixture::with_layout("plain").await;
        let (holder, token) = fixture.hold(TTL).await;
        let renewal = Renewal { is_confirmation, ..Renewal::new(holder.clone(), token) };
        assert_ne!(renew(&fixture, renewal.clone()).await, RenewReply::Lost);
        let path = path_of(&fixture, &holder);
        replace_directory(&fixture, &path).await;
        if !is_readable {
            let acl = zk::Acl::new(zk::Permission::ADMIN, zk::AuthId::anyone());
            fixture.raw.set_acl(&path, &[acl], None).await.unwrap();
        }
        assert_eq!(renew(&fixture, renewal).await, RenewReply::Lost);
        assert_eq!(fixture.release(&holder).await, ReleaseReply::Lost);
        assert_eq!(fixture.nodes().await.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_repeated_release_keeps_the_node_of_the_successor() {
    let fixture = Fixture::with_layout("plain").await;
    let (holder, _) = fixture.hold(TTL).await;
    // This node keeps the server from removing the empty directory first.
    fixture.create_foreign_node("waiter-").await;
    let path = path_of(&fixture, &holder);
    fixture.proxy.set_rule(|frame| match frame {
        Frame::Reply(Op::Delete) | Frame::Request(Op::Connect) => Action::Close,
        _ => Action::Pass,
    });
    let release = fixture.zookeeper.release(Release::new(&holder, None, false));
    wait_until("the first delete", || async { fixture.nodes().await.len() == 1 }).await;
    replace_directory(&fixture, &path).await;
    fixture.proxy.clear_rule();
    assert_eq!(expect_soon("the release", release).await.unwrap(), ReleaseReply::Released);
    assert_eq!(fixture.nodes().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_waiter_is_not_granted_the_node_of_its_successor() {
    let fixture = Fixture::with_layout("plain").await;
    fixture.hold(TTL).await;
    let waiting = fixture.add_waiter(TTL).await;
    replace_directory(&fixture, &path_of(&fixture, &waiting)).await;
    wait_until("the end of the wait", || async {
        let reply = fixture.poll(&waiting).await;
        assert!(!matches!(reply, AcquireReply::Granted(..)));
        reply == AcquireReply::Gone
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn the_other_layouts_need_no_request_to_recognize_their_node() {
    for layout in ["curator", "kazoo"] {
        let fixture = Fixture::with_layout(layout).await;
        let (holder, token) = fixture.hold(TTL).await;
        renew(&fixture, Renewal::new(holder.clone(), token)).await;
        fixture.release(&holder).await;
        assert!(!fixture.proxy.take_requests().contains(&Op::Exists), "{layout}");
    }
}
