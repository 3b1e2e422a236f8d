//! Splits the body of a gRPC call into its messages, and joins them again.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use muster_types::stack::REQUEST_BYTES_MAX;
use tonic::{Status, body::Body};

/// A flag for compression, which no service accepts, and the length.
const HEADER_BYTES: usize = 5;

/// What follows the first message.
pub(super) struct BodyRest(BytesMut, Body);

fn length(buffer: &[u8]) -> Option<usize> {
    Some(buffer.get(1..HEADER_BYTES)?.get_u32() as usize)
}

fn take(buffer: &mut BytesMut) -> Option<Bytes> {
    let length = length(buffer).filter(|length| buffer.len() - HEADER_BYTES >= *length)?;
    Some(
        buffer
            .split_to(HEADER_BYTES + length)
            .split_off(HEADER_BYTES)
            .freeze(),
    )
}

fn put(buffer: &mut BytesMut, message: &[u8]) {
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    buffer.put_slice(message);
}

pub(super) async fn first(mut body: Body) -> Result<(Bytes, BodyRest), Status> {
    let mut buffer = BytesMut::new();
    while length(&buffer) <= Some(REQUEST_BYTES_MAX) && buffer.first() <= Some(&0) {
        if let Some(message) = take(&mut buffer) {
            return Ok((message, BodyRest(buffer, body)));
        }
        let Some(frame) = body.frame().await else {
            break;
        };
        buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Err(Status::out_of_range(
        "the request is too large, is compressed or was cut short",
    ))
}

pub(super) fn prepend(message: &[u8], BodyRest(buffered, body): BodyRest) -> Body {
    let mut head = BytesMut::with_capacity(HEADER_BYTES + message.len() + buffered.len());
    put(&mut head, message);
    head.put(buffered);
    Body::new(StreamBody::new(
        stream::iter([Ok(Frame::data(head.freeze()))]).chain(BodyStream::new(body)),
    ))
}

/// Returns the successful response of a call with one message.
pub(super) fn response(message: &[u8]) -> http::Response<Body> {
    let mut data = BytesMut::new();
    let mut trailers = http::HeaderMap::new();
    put(&mut data, message);
    trailers.insert(Status::GRPC_STATUS, http::HeaderValue::from_static("0"));
    let frames = [Frame::data(data.freeze()), Frame::trailers(trailers)];
    let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Status>)));
    let mut response = http::Response::new(Body::new(body));
    let kind = http::HeaderValue::from_static("application/grpc");
    response
        .headers_mut()
        .insert(http::header::CONTENT_TYPE, kind);
    response
}

pub(super) fn map(
    body: Body,
    change: impl Fn(Bytes) -> Result<Bytes, Status> + Send + 'static,
) -> Body {
    let mut buffer = BytesMut::new();
    Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| {
        match frame?.into_data() {
            Ok(data) => buffer.put(data),
            Err(trailers) => return Ok::<_, Status>(trailers),
        }
        let mut changed = BytesMut::new();
        while let Some(message) = take(&mut buffer) {
            put(&mut changed, &change(message)?);
        }
        Ok(Frame::data(changed.freeze()))
    })))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn messages_survive_any_split(messages in vec(vec(any::<u8>(), 0..20), 1..5), size in 1..30_usize) {
            let mut whole = BytesMut::new();
            messages.iter().for_each(|message| put(&mut whole, message));
            let chunks: Vec<_> = whole.chunks(size).map(
                |chunk| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(chunk)))
            ).collect();
            let (message, rest) = first(
                Body::new(StreamBody::new(stream::iter(chunks)))
            ).now_or_never().expect("no wait")?;
            prop_assert_eq!(&message, &messages[0]);
            prop_assert_eq!(
                map(prepend(&message, rest), Ok)
                    .collect()
                    .now_or_never()
                    .expect("no wait")?
                    .to_bytes(),
                whole
            );
        }
    }
}
