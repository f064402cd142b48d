//! Decodes an input by its byte order mark while it streams.

use std::io;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use overlay_protocol::frame::CHUNK_BYTES;
use overlay_transport::system::text::{Decoder, MAX_MARK_BYTES, Part};
use tokio::io::{AsyncBufRead, AsyncRead};
use tokio_util::io::{ReaderStream, StreamReader};

/// The content of `source` as UTF-8 if it begins with a mark, and otherwise its bytes. Invalid text after a mark is an
/// error, which comes after all that precedes it.
pub(super) fn decoded(source: impl AsyncRead + Unpin) -> impl AsyncBufRead + Unpin {
    let parts = async {
        let mut rest = ReaderStream::with_capacity(source, CHUNK_BYTES).fuse();
        let mut start = BytesMut::new();
        // No mark contains a newline, so a short first line doesn't wait for the second.
        while start.len() < MAX_MARK_BYTES
            && !start.contains(&b'\n')
            && let Some(part) = rest.try_next().await?
        {
            start.extend_from_slice(&part);
        }
        let decoder = Decoder::for_mark(&start);
        let parts = stream::iter([Ok(start.freeze())]).chain(rest);
        io::Result::Ok(match decoder {
            Some(decoder) => decode(parts, decoder).left_stream(),
            None => parts.right_stream(),
        })
    };
    StreamReader::new(Box::pin(stream::once(parts).try_flatten()))
}

fn decode(parts: impl Stream<Item = io::Result<Bytes>>, mut decoder: Decoder) -> impl Stream<Item = io::Result<Bytes>> {
    let end = stream::iter([Ok((Bytes::new(), Part::Last))]);
    let parts = parts.map_ok(|bytes| (bytes, Part::NotLast)).chain(end);
    let texts = parts.map_ok(move |(bytes, part)| {
        let mut text = String::new();
        let error = decoder.decode(&bytes, part, &mut text).err();
        stream::iter([Ok(Bytes::from(text))].into_iter().chain(error.map(|error| Err(error.into()))))
    });
    texts.try_flatten()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// What is read if `file` arrives in parts of `step` bytes, and the error after it.
    async fn read(file: &[u8], step: usize) -> (Vec<u8>, Option<String>) {
        let source = StreamReader::new(stream::iter(file.chunks(step).map(io::Result::Ok)));
        let mut read = Vec::new();
        let error = decoded(source).read_to_end(&mut read).await.err();
        (read, error.map(|error| error.to_string()))
    }

    #[tokio::test]
    async fn only_an_input_with_a_mark_is_decoded() {
        // In UTF-16, one byte of Ċ is that of a newline.
        let text = "Ċ😀\r\nb\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for step in [1, 2, 3, 64] {
            for file in [marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(read(&file, step).await, (text.into(), None), "{file:?} in parts of {step}");
            }
            for file in [&b""[..], b"\xff", b"\xef\xbb", b"\xff\n\xff\xfe", b"a\0\n\0"] {
                assert_eq!(read(file, step).await, (file.to_vec(), None), "{file:?} in parts of {step}");
            }
        }
    }

    #[tokio::test]
    async fn invalid_text_fails_after_the_lines_before_it() {
        let error = "line 2: not valid UTF-16LE: save the file as UTF-8";
        for step in [1, 64] {
            for file in [&b"\xff\xfea\0\n\0\x00\xdcb\0"[..], b"\xff\xfea\0\n\0b"] {
                assert_eq!(read(file, step).await, (b"a\n".to_vec(), Some(error.to_owned())), "{file:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_line_arrives_while_the_pipe_is_open() {
        for (sent, expected) in [(&b"\n"[..], "\n"), (b"a\n", "a\n"), (b"\xff\xfea\0\n\0", "a\n")] {
            let (mut writer, open_pipe) = tokio::io::duplex(64);
            writer.write_all(sent).await.unwrap();
            let mut line = String::new();
            decoded(open_pipe).read_line(&mut line).now_or_never().expect("it waits for more input").unwrap();
            assert_eq!(line, expected);
        }
    }
}
