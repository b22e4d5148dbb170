//! An address in front of the servers, such as a DNS name, a load balancer or a proxy.

use std::rc::Rc;
use std::time::Duration;

use tokio::io::AsyncReadExt;

use crate::executor::{Process, Time, chance, sleep};
use crate::network::{self, Socket};
use crate::redis::Frame;
use crate::servers;
use crate::world::World;

/// The address's index in the network. No server has it.
const INDEX: usize = 9;
/// The time between two attempts of the proxy to reach its server.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Sends new connections to `server`, and leaves the open ones alone. Returns the address's URL.
pub(crate) fn point_at(server: usize) -> String {
    let forward = move |socket| {
        if let Some(accept) = network::listener(server) {
            accept(socket);
        }
    };
    network::listen(INDEX, Rc::new(forward));
    format!("redis://s{INDEX}/")
}

/// Starts a proxy whose connections outlive the primary's run, and follow a failover. Returns its URL.
///
/// The proxy may reject `CLIENT`. Otherwise, a client can't tell it from a server.
pub(crate) fn open_proxy(world: &Rc<World>) -> String {
    let (world, allows_client) = (world.clone(), chance(0.5));
    let accept =
        move |socket| drop(Process::default().spawn(relay(world.clone(), socket, allows_client)));
    network::listen(INDEX, Rc::new(accept));
    format!("redis://s{INDEX}/")
}

/// Passes the requests of one connection on. While the primary is away, it holds them back, or fails
/// them in its own words.
async fn relay(world: Rc<World>, mut socket: Socket, allows_client: bool) {
    let (mut buffer, mut replicated_at) = (Vec::new(), Time::ZERO);
    let (primary, is_patient) = (|| world.servers().primary, chance(0.5));
    let is_running = || primary_is_running(&world);
    while socket.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
        while let Some(request) = Frame::take_request(&mut buffer) {
            let reply = match request[0].as_str() {
                "PING" => Frame::Status("PONG".into()),
                "CLIENT" if !allows_client => Frame::Error("ERR unknown command 'CLIENT'".into()),
                _ if !is_patient && !is_running() => Frame::Error("ERR Connection refused".into()),
                _ => {
                    while !is_running() {
                        sleep(RETRY_INTERVAL).await;
                    }
                    servers::reply(
                        &world,
                        primary(),
                        &request,
                        &socket.outgoing,
                        &mut replicated_at,
                    )
                    .await
                }
            };
            socket.outgoing.send(reply.encode());
        }
    }
}

fn primary_is_running(world: &World) -> bool {
    let servers = world.servers();
    servers.nodes[servers.primary].is_running()
}
