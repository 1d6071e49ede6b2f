//! Sends commands to a device or an emulator, and flushes what they have loaded.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::tpm::device::error::rc;
use crate::tpm::device::wire::Reader;
use crate::tpm::device::{Address, TpmError};

/// The size of the largest command and response.
const FRAME_BYTES_MAX: usize = 4096;
/// The tag, the size, and the code of the command or the response.
const HEADER_BYTES: usize = 10;
const NO_SESSIONS: [u8; 2] = [0x80, 0x01];
const SESSIONS: [u8; 2] = [0x80, 0x02];
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// The name and the code of a command (Part 2, section 6.5.2).
#[derive(Clone, Copy)]
pub(crate) struct Command(pub &'static str, pub u32);

const FLUSH_CONTEXT: Command = Command("FlushContext", 0x165);
const GET_CAPABILITY: Command = Command("GetCapability", 0x17a);

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// A connection. Dropping it flushes its objects and sessions.
pub(crate) struct Link {
    /// `None` once an exchange has failed: a later response could belong to an earlier command.
    stream: Option<Box<dyn Stream>>,
    /// An emulator has no resource manager, and serves one connection at a time.
    pub is_emulator: bool,
    /// Until when a busy TPM is asked again, in boot time.
    deadline: Duration,
    handles: Vec<u32>,
}

fn io_error(error: io::Error) -> TpmError {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => TpmError::Timeout,
        _ => error.into(),
    }
}

impl Link {
    pub fn open(address: &Address, timeout: Duration) -> Result<Self, TpmError> {
        let (stream, is_emulator): (Box<dyn Stream>, _) = match address {
            Address::Port(port) => {
                let socket =
                    TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, *port).into(), timeout)?;
                socket.set_read_timeout(Some(timeout))?;
                socket.set_nodelay(true)?;
                (Box::new(socket), true)
            }
            Address::Path(path) => {
                let path = path.canonicalize()?;
                let kind = path.metadata()?.file_type();
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                if kind.is_socket() {
                    let socket = UnixStream::connect(&path)?;
                    socket.set_read_timeout(Some(timeout))?;
                    (Box::new(socket), true)
                } else if kind.is_char_device() && name.starts_with("tpm") {
                    (Box::new(File::options().read(true).write(true).open(&path)?), false)
                } else {
                    return Err(TpmError::NotATpm);
                }
            }
        };
        let deadline = RealEnv.boot_now() + timeout;
        Ok(Self { stream: Some(stream), is_emulator, deadline, handles: Vec::new() })
    }

    /// Runs a command. `body` has its handles, its sessions if it `has_sessions`, and its
    /// parameters. Returns the response after its header.
    pub fn run(
        &mut self,
        Command(command, code): Command,
        has_sessions: bool,
        body: &[&[u8]],
    ) -> Result<Vec<u8>, TpmError> {
        let (tag, body) = (if has_sessions { SESSIONS } else { NO_SESSIONS }, body.concat());
        let size = HEADER_BYTES + body.len();
        // Only a sealed object from a file can be that large.
        let size = u32::try_from(size).ok().filter(|_| size <= FRAME_BYTES_MAX);
        let size = size.ok_or(TpmError::Damaged)?;
        let frame = [&tag[..], &size.to_be_bytes(), &code.to_be_bytes(), &body].concat();
        loop {
            let mut stream = self.stream.take().ok_or(TpmError::Timeout)?;
            stream.write_all(&frame).map_err(io_error)?;
            let mut response = receive(&mut stream)?;
            self.stream = Some(stream);
            match Reader(&response[6..]).u32()? {
                0 => return Ok(response.split_off(HEADER_BYTES)),
                code if rc::AGAIN.contains(&code) && RealEnv.boot_now() < self.deadline => {
                    RealEnv.block_for(BUSY_PAUSE);
                }
                code => return Err(TpmError::Rejected { command, code }),
            }
        }
    }

    /// Reads the handle of a new object or session from a response, and will flush it.
    pub fn own_handle(&mut self, response: &mut Reader<'_>) -> Result<u32, TpmError> {
        let handle = response.u32()?;
        self.handles.push(handle);
        Ok(handle)
    }

    /// Flushes the objects and sessions of this connection.
    pub fn flush(&mut self) {
        while let Some(handle) = self.handles.pop() {
            // The others must go even if this one cannot.
            drop(self.run(FLUSH_CONTEXT, false, &[&handle.to_be_bytes()]));
        }
    }

    /// Flushes all transient objects and loaded sessions, such as those of a killed process.
    pub fn flush_leftovers(&mut self) -> Result<(), TpmError> {
        const CAPABILITY_HANDLES: u32 = 1;
        const HANDLES_MAX: u32 = 64;
        for first in [0x8000_0000, 0x0200_0000] {
            let query = [CAPABILITY_HANDLES, first, HANDLES_MAX].map(u32::to_be_bytes);
            let response = self.run(GET_CAPABILITY, false, &[query.as_flattened()])?;
            let mut response = Reader(&response);
            let (_more, _capability) = (response.u8()?, response.u32()?);
            for _ in 0..response.u32()? {
                self.own_handle(&mut response)?;
            }
        }
        self.flush();
        Ok(())
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Reads one response. Each read offers the whole buffer, since old drivers discard the rest.
fn receive(stream: &mut impl Read) -> Result<Vec<u8>, TpmError> {
    let (mut frame, mut filled) = (vec![0; FRAME_BYTES_MAX], 0);
    loop {
        filled += match stream.read(&mut frame[filled..]) {
            Ok(0) => return Err(io::Error::other("the connection was closed").into()),
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => 0,
            Err(error) => return Err(io_error(error)),
        };
        if filled < HEADER_BYTES {
            continue;
        }
        let size = Reader(&frame[2..]).u32()? as usize;
        let has_tag = frame.starts_with(&NO_SESSIONS) || frame.starts_with(&SESSIONS);
        if !has_tag || !(filled..=FRAME_BYTES_MAX).contains(&size) {
            return Err(TpmError::Malformed);
        }
        if filled == size {
            frame.truncate(size);
            return Ok(frame);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_may_come_in_pieces_but_must_have_its_size() {
        let frame = [0x80, 0x01, 0, 0, 0, 12, 0, 0, 0, 0, 7, 8];
        for cut in 0..frame.len() {
            assert_eq!(receive(&mut frame[..cut].chain(&frame[cut..])).unwrap(), frame);
            assert!(matches!(receive(&mut &frame[..cut]), Err(TpmError::Io(_))));
        }
        for (at, byte) in [(0, 0x00), (2, 0xff), (5, 11), (5, 0)] {
            let mut wrong = frame;
            wrong[at] = byte;
            assert!(matches!(receive(&mut &wrong[..]), Err(TpmError::Malformed)), "{at}");
        }
    }

    #[test]
    fn a_regular_file_is_never_written_to() {
        let file = tempfile::Builder::new().prefix("tpm").tempfile().unwrap();
        let opened = Link::open(&Address::Path(file.path().into()), Duration::from_secs(1));
        assert!(matches!(opened, Err(TpmError::NotATpm)));
    }

    /// A TPM that ignores commands, and sends the next of its responses for each read.
    struct Script(io::Cursor<Vec<u8>>);

    impl Read for Script {
        fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
            let size = self.0.get_ref().get(self.0.position() as usize + 2..).unwrap_or_default();
            let size = Reader(size).u32().unwrap_or(1);
            (&mut self.0).take(size.into()).read(bytes)
        }
    }

    impl Write for Script {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns what a TPM sends while a secret is sealed to PCR 0, up to the first HMAC that counts.
    /// Unsealing needs the same without the first response. Also returns the storage key's name.
    fn responses_to_sealing() -> ([Vec<u8>; 5], Vec<u8>) {
        use crate::tpm::device::wire::sized;
        let response = |parts: &[&[u8]]| {
            let size = (HEADER_BYTES + parts.concat().len()) as u32;
            [&NO_SESSIONS[..], &size.to_be_bytes(), &[0; 4], &parts.concat()].concat()
        };
        let (handle, nonce) = ([2, 0, 0, 0], sized(&[7; 32]));
        let in_session =
            |results: &[u8]| [&[0, 0], &sized(results)[..], &nonce, &[1], &nonce].concat();
        // The base point of P-256.
        let [x, y] = [
            [0x6b17_d1f2_e12c_4247_f8bc_e6e5_63a4_40f2, 0x7703_7d81_2deb_33a0_f4a1_3945_d898_c296],
            [0x4fe3_42e2_fe1a_7f9b_8ee7_eb4a_7c0f_9e16, 0x2bce_3357_6b31_5ece_cbb6_4068_37bf_51f5],
        ]
        .map(|halves| sized(halves.map(u128::to_be_bytes).as_flattened()));
        let template =
            [0x23, 0x0b, 3, 0x472, 0, 6, 0x80, 0x43, 0x10, 3, 0x10].map(u16::to_be_bytes);
        let public = sized(&[template.as_flattened(), &x, &y].concat());
        let responses = [
            response(&[&[0; 4], &[0, 0, 0, 1, 0, 0x0b, 3, 1, 0, 0], &[0, 0, 0, 1], &nonce]),
            response(&[&handle, &nonce]),
            response(&[&handle, &in_session(&public)]),
            response(&[&handle, &nonce]),
            response(&[&in_session(&[sized(b"private"), sized(b"public")].concat())]),
        ];
        (responses, crate::tpm::device::commands::name_of(&public[2..]))
    }

    #[test]
    fn fuzz_tpm_responses() {
        let handles =
            vec![0x80, 1, 0, 0, 0, 23, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 0x80, 0, 0, 0];
        let (responses, storage_key) = responses_to_sealing();
        let samples = [responses.concat(), responses[1..].concat(), handles.repeat(2)];
        let sealed = crate::tpm::device::Sealed {
            storage_key,
            public: vec![1],
            private: vec![2],
            pcrs: vec![0],
        };
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &samples, |bytes| {
            let link = || Link {
                stream: Some(Box::new(Script(io::Cursor::new(bytes.to_vec())))),
                is_emulator: true,
                deadline: Duration::ZERO,
                handles: Vec::new(),
            };
            drop(link().flush_leftovers());
            // A scripted response cannot be authentic, because the script lacks the session key.
            assert!(crate::tpm::device::commands::unseal(&mut link(), b"", &sealed).is_err());
            let error =
                crate::tpm::device::commands::seal(&mut link(), b"", b"secret", &[0]).unwrap_err();
            assert!(!error.to_string().is_empty());
            matches!(error, TpmError::Altered)
        });
    }
}
