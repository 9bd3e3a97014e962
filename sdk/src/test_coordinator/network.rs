//! Carries one process's requests to the coordinator in order, and applies a schedule's fault.

use tokio::sync::mpsc;

use super::{
    CoordinatorProxy, Operation,
    handover::Handover,
    relay::{Intercepted, Message, Relay},
    schedule::{Fault, When},
};

pub(super) struct Network {
    proxy: CoordinatorProxy,
    coordinator: Relay,
    arrivals: mpsc::UnboundedReceiver<Intercepted>,
    delayed: Option<Message>,
    handover: Option<Handover>,
}

impl Network {
    pub(super) fn new(coordinator: &CoordinatorProxy, handover: Option<Handover>) -> Self {
        let proxy = CoordinatorProxy::listen();
        let (interceptor, arrivals) = mpsc::unbounded_channel();
        proxy.relay.plan().interceptor = Some(interceptor);
        Self { proxy, coordinator: coordinator.relay.clone(), arrivals, delayed: None, handover }
    }

    pub(super) fn url(&self) -> String {
        self.proxy.url()
    }

    /// Returns when the process must crash. `fault_at` gets the operation of each counted request.
    pub(super) async fn serve(&mut self, mut fault_at: impl FnMut(Operation) -> Option<Fault>) {
        while let Some(Intercepted { operation, request, reply }) = self.arrivals.recv().await {
            // Keep-alives and a standby's readings depend on time, so counting them would make a schedule unrepeatable.
            if matches!(operation, Operation::KeepAlive | Operation::Other) {
                let _ = reply.send(self.coordinator.forward(request).await);
                continue;
            }
            match fault_at(operation) {
                None => {
                    let response = self.coordinator.forward(request).await;
                    self.deliver_delayed().await;
                    let _ = reply.send(response);
                }
                // Dropping `reply` closes the connection. An outage differs only in the caller's retry delays.
                Some(Fault::Loss(When::Before) | Fault::Outage(When::Before)) => {}
                Some(Fault::Loss(When::After) | Fault::Outage(When::After)) => self.deliver(request).await,
                Some(Fault::Late) => self.delayed = Some(request),
                Some(Fault::Repeat) => {
                    self.deliver(request.clone()).await;
                    self.delayed = Some(request.clone());
                    let _ = reply.send(self.coordinator.forward(request).await);
                }
                Some(Fault::Crash(When::Before)) => return,
                Some(Fault::Crash(When::After) | Fault::TwoCrashes | Fault::LostDirectory) => {
                    return self.deliver(request).await;
                }
                Some(Fault::OtherCopy(When::Before, _)) => {
                    self.run_other_copy().await;
                    let _ = reply.send(self.coordinator.forward(request).await);
                }
                Some(Fault::OtherCopy(When::After, _)) => {
                    let response = self.coordinator.forward(request).await;
                    self.run_other_copy().await;
                    let _ = reply.send(response);
                }
            }
        }
    }

    async fn deliver(&self, request: Message) {
        self.coordinator.forward(request).await.expect("the test coordinator has failed");
    }

    async fn deliver_delayed(&mut self) {
        if let Some(request) = self.delayed.take() {
            self.deliver(request).await;
        }
    }

    async fn run_other_copy(&mut self) {
        if let Some(handover) = self.handover.take() {
            handover.run_other().await;
        }
    }

    /// Cuts off any tasks that the process has left.
    pub(super) async fn close(mut self) {
        self.deliver_delayed().await;
    }
}
