//! Follows the driver's view of the servers, so that a call finds out that there is no primary. The
//! driver itself only says so after it has waited for one in vain.

use std::sync::Arc;

use mongodb::event::EventHandler;
use mongodb::event::sdam::{SdamEvent, TopologyDescription};
use mongodb::options::ClientOptions;
use mongodb::{ServerType, error::ErrorKind::Authentication};

use crate::mutex::Mutex;

/// The state of each server, for as long as none is the primary.
#[derive(Default)]
pub(super) struct PrimaryWatch(Arc<Mutex<Option<String>>>);

impl PrimaryWatch {
    /// Watches the client that is created from these options.
    pub(super) fn new(options: &mut ClientOptions) -> Self {
        let watch = PrimaryWatch::default();
        let state = watch.0.clone();
        options.sdam_event_handler = Some(EventHandler::callback(move |event| {
            if let SdamEvent::TopologyDescriptionChanged(event) = event {
                *state.lock() = describe_without_primary(&event.new_description);
            }
        }));
        watch
    }

    /// A direct connection's writes may reach a new primary while the driver watches the old one.
    pub(super) fn record_write(&self) {
        *self.0.lock() = None;
    }

    pub(super) fn why_missing(&self) -> Option<String> {
        self.0.lock().clone()
    }
}

fn describe_without_primary(topology: &TopologyDescription) -> Option<String> {
    let mut states = Vec::new();
    for server in topology.servers().values() {
        let state = match (server.server_type(), server.error()) {
            (ServerType::RsPrimary | ServerType::Standalone, _) => return None,
            // This server was chosen for a request, and that request's error names the cause.
            (_, Some(error)) if matches!(*error.kind, Authentication { .. }) => return None,
            (_, Some(error)) => error.kind.to_string(),
            // The driver hasn't heard from this server yet.
            (ServerType::Unknown, None) => continue,
            (_, None) => "not the primary".to_owned(),
        };
        states.push(format!("{}: {state}", server.address()));
    }
    states.sort();
    (!states.is_empty()).then(|| states.join("; "))
}
