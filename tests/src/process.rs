//! A child process with captured output, which is killed when its handle is dropped.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use parking_lot::{Condvar, Mutex};

use crate::Deadline;

/// How many lines of output are kept; a chatty process must not fill the memory of a long test.
const MAX_OUTPUT_LINES: usize = 20_000;

/// Standard output and standard error.
const OUTPUT_PIPES: usize = 2;

/// The longest wait for a line of output before the condition is checked again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A signal that a test sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGKILL: the process exits without any cleanup.
    Kill,
    /// SIGTERM: requests a graceful shutdown.
    Terminate,
    /// SIGINT: Control-C.
    Interrupt,
    /// SIGHUP: reload the configuration.
    HangUp,
    /// SIGSTOP: pauses the process. Its sockets stay open.
    Stop,
    /// SIGCONT: resumes a paused process.
    Continue,
}

/// A running child process; killed by its id and reaped when dropped.
///
/// The output is printed to standard error if the handle is dropped during a panic.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    output: Arc<Output>,
    readers: Vec<JoinHandle<()>>,
    status: Option<ExitStatus>,
}

#[derive(Debug, Default)]
struct Output {
    lines: Mutex<Lines>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Lines {
    kept: VecDeque<String>,
    /// Lines that were dropped from the front.
    dropped: usize,
    /// The number of pipes that reached end of file.
    ended: usize,
}

impl Process {
    /// Starts `command` with empty standard input. `name` identifies the process in messages.
    pub fn start(name: &str, command: &mut Command) -> Result<Self> {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("{name}: {} does not start", command.get_program().display()))?;
        let output = Arc::new(Output::default());
        let stdout = child.stdout.take().expect("standard output was asked for as a pipe");
        let stderr = child.stderr.take().expect("standard error was asked for as a pipe");
        let readers = vec![output.collect(stdout), output.collect(stderr)];
        Ok(Self { name: name.to_owned(), child, output, readers, status: None })
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns true until the process has exited.
    pub fn is_running(&mut self) -> bool {
        self.poll().is_none()
    }

    /// Returns the output so far, with stdout and stderr interleaved in order of arrival.
    pub fn output(&self) -> String {
        let lines = self.output.lines.lock();
        let mut text = String::new();
        if lines.dropped > 0 {
            text.push_str(&format!("({} earlier lines are not kept)\n", lines.dropped));
        }
        for line in &lines.kept {
            text.push_str(line);
            text.push('\n');
        }
        text
    }

    /// Waits until `wanted` returns a value for a line of output. Lines printed before the call count too.
    ///
    /// Fails if the process exits without such a line, or if the deadline passes.
    pub fn wait_for_line<T>(
        &mut self,
        deadline: Deadline,
        mut wanted: impl FnMut(&str) -> Option<T>,
    ) -> Result<T> {
        let mut seen = 0;
        loop {
            let mut lines = self.output.lines.lock();
            let unseen = seen.max(lines.dropped) - lines.dropped;
            if let Some(found) = lines.kept.iter().skip(unseen).find_map(|line| wanted(line)) {
                return Ok(found);
            }
            seen = lines.dropped + lines.kept.len();
            if lines.ended == OUTPUT_PIPES {
                break;
            }
            if deadline.has_passed() {
                bail!("{}: the expected line was not printed within {:?}", self.name, deadline.allowed());
            }
            self.output.changed.wait_for(&mut lines, POLL_INTERVAL);
        }
        let status = self.wait(deadline)?;
        bail!("{}: ended with {status} before it printed the expected line\n{}", self.name, self.output());
    }

    /// Waits until `condition` succeeds, checking after each line of output and every 20 ms.
    ///
    /// Fails if the process exits or the deadline passes. A timeout error includes the last error of `condition`.
    pub fn wait_until<T>(
        &mut self,
        deadline: Deadline,
        mut condition: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        loop {
            let last = match condition() {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if let Some(status) = self.poll() {
                bail!("{}: ended with {status} while it was waited for\n{}", self.name, self.output());
            }
            if deadline.has_passed() {
                return Err(last.context(format!("{}: not so within {:?}", self.name, deadline.allowed())));
            }
            self.output.changed.wait_for(&mut self.output.lines.lock(), POLL_INTERVAL);
        }
    }

    /// Sends a signal. Does nothing if the process has already exited.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        if self.poll().is_some() {
            return Ok(());
        }
        // Not reaped yet, so the id is still this child's.
        let id = i32::try_from(self.child.id()).ok().and_then(rustix::process::Pid::from_raw);
        let id = id.context("a process id is a positive number")?;
        let signal = match signal {
            Signal::Kill => rustix::process::Signal::KILL,
            Signal::Terminate => rustix::process::Signal::TERM,
            Signal::Interrupt => rustix::process::Signal::INT,
            Signal::HangUp => rustix::process::Signal::HUP,
            Signal::Stop => rustix::process::Signal::STOP,
            Signal::Continue => rustix::process::Signal::CONT,
        };
        rustix::process::kill_process(id, signal)
            .with_context(|| format!("{}: cannot be signalled", self.name))
    }

    /// Waits until the process has exited and all of its output has been read.
    pub fn wait(&mut self, deadline: Deadline) -> Result<ExitStatus> {
        loop {
            if let Some(status) = self.poll() {
                self.join_readers();
                return Ok(status);
            }
            if deadline.has_passed() {
                bail!("{}: still running after {:?}", self.name, deadline.allowed());
            }
            self.output.changed.wait_for(&mut self.output.lines.lock(), POLL_INTERVAL);
        }
    }

    /// Kills the process with SIGKILL and reaps it.
    pub fn kill_9(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::Kill)?;
        let status = self.child.wait().with_context(|| format!("{}: cannot be waited for", self.name))?;
        self.status = Some(status);
        self.join_readers();
        Ok(status)
    }

    fn poll(&mut self) -> Option<ExitStatus> {
        if self.status.is_none() {
            self.status = self.child.try_wait().expect("a child that was not reaped can be waited for");
        }
        self.status
    }

    /// Waits until both pipes are closed. A grandchild that holds a pipe open would block this, but no Duramen binary leaves one behind.
    fn join_readers(&mut self) {
        for reader in self.readers.drain(..) {
            reader.join().expect("a reader of output does not panic");
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let ended = self.kill_9();
        if std::thread::panicking() {
            eprintln!("---- output of {} ----\n{}---- end of {} ----", self.name, self.output(), self.name);
        }
        if let Err(error) = ended {
            eprintln!("{error:#}");
        }
    }
}

impl Output {
    /// Spawns a thread that captures the lines from `pipe` until end of file.
    fn collect(self: &Arc<Self>, pipe: impl Read + Send + 'static) -> JoinHandle<()> {
        let output = Arc::clone(self);
        std::thread::spawn(move || {
            let mut pipe = BufReader::new(pipe);
            let mut line = Vec::new();
            while pipe.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
                let mut lines = output.lines.lock();
                lines.kept.push_back(String::from_utf8_lossy(&line).trim_end().to_owned());
                if lines.kept.len() > MAX_OUTPUT_LINES {
                    lines.kept.pop_front();
                    lines.dropped += 1;
                }
                output.changed.notify_all();
                line.clear();
            }
            output.lines.lock().ended += 1;
            output.changed.notify_all();
        })
    }
}
