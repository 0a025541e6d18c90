//! Reads and discards the rest of an HTTP request body after an early response, like `lingering_close` in nginx.
//!
//! A client that is still sending when its connection is closed or its stream is reset may never see the response.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::listener::Reservation;

/// The longest time spent draining one body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Draining stops if no data arrives for this long.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of a request body that the handler did not read.
pub(super) struct UnreadBody {
    body: oneshot::Receiver<Body>,
    reservation: Option<Reservation>,
}

/// A request body that is handed back to its [`UnreadBody`] if it is dropped while the client is still sending.
struct ReturnableBody {
    body: Body,
    is_sending: bool,
    back: Option<oneshot::Sender<Body>>,
}

impl UnreadBody {
    pub(super) fn of(request: &mut Request) -> Self {
        // A client that sends `Expect: 100-continue` (RFC 9110, 10.1.1) sends no body until the body is first read.
        let asks = request.headers().get(header::EXPECT);
        let is_sending = !asks.is_some_and(|asks| asks.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let (back, body) = oneshot::channel();
        let lent = ReturnableBody { body: std::mem::take(request.body_mut()), is_sending, back: Some(back) };
        *request.body_mut() = Body::new(lent);
        Self { body, reservation: request.extensions().get().cloned() }
    }

    /// Drains the body until it ends, fails or times out, or the node stops. The response is the same in every case.
    pub(super) async fn discard(mut self, stopping: &CancellationToken) {
        let Ok(mut body) = self.body.try_recv() else { return };
        self.reservation.iter().for_each(Reservation::waive);
        let discard =
            async { while let Ok(Some(Ok(_))) = timeout(DRAIN_IDLE_TIMEOUT, body.frame()).await {} };
        let _ = timeout(DRAIN_TIMEOUT, stopping.run_until_cancelled(discard)).await;
    }
}

impl HttpBody for ReturnableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.is_sending = matches!(frame, Some(Ok(_)));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ReturnableBody {
    fn drop(&mut self) {
        if let Some(back) = self.back.take()
            && self.is_sending
            && !self.body.is_end_stream()
        {
            // The receiver is gone if the request was cancelled.
            let _ = back.send(std::mem::take(&mut self.body));
        }
    }
}
