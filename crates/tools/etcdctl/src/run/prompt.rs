//! Prompts for passwords and confirmations.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, IsTerminal, Read, Write};
use std::os::fd::AsFd;

use rustix::process::{Signal, getpid, kill_process};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

use super::password::{self, LINE_MAX};

/// Prompts for a password. At a terminal the input is not shown. From a pipe exactly one line is read.
pub fn password(prompt: &str) -> io::Result<String> {
    let line = if io::stdin().is_terminal() { read_from_terminal(prompt) } else { read_from_pipe(prompt) };
    Ok(password::decode(&line?)?.trim().to_owned())
}

/// Reads a line with a password from standard input, without a prompt.
pub fn password_line() -> io::Result<String> {
    password::decode(&read_from_pipe("")?)
}

fn read_from_pipe(prompt: &str) -> io::Result<Vec<u8>> {
    print!("{prompt}");
    // Rust's `Stdin` has a buffer, and would also consume the input after this line.
    let line = password::read_line(File::from(io::stdin().as_fd().try_clone_to_owned()?))?;
    if !prompt.is_empty() {
        println!();
    }
    Ok(line)
}

fn read_from_terminal(prompt: &str) -> io::Result<Vec<u8>> {
    let mut terminal = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    // Fall back to standard error: a process that a tool has started on a pseudoterminal may have no
    // controlling terminal.
    let mut screen: Box<dyn Write> = match OpenOptions::new().write(true).open("/dev/tty") {
        Ok(screen) => Box::new(screen),
        Err(_) => Box::new(io::stderr()),
    };
    let before = tcgetattr(&terminal)?;
    let interrupt = before.special_codes[SpecialCodeIndex::VINTR];
    let mut without_echo: Termios = before.clone();
    // If Ctrl-C killed the process here, echo would stay off. So Ctrl-C only ends the line, and the process
    // sends itself the signal after it has restored the terminal.
    without_echo.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    without_echo.special_codes[SpecialCodeIndex::VEOL] = interrupt;
    // Do not discard pending input, because scripts send the password before the prompt appears.
    tcsetattr(&terminal, OptionalActions::Now, &without_echo)?;
    let line = screen.write_all(prompt.as_bytes()).and_then(|()| read_line(&mut terminal));
    tcsetattr(&terminal, OptionalActions::Now, &before)?;
    screen.write_all(b"\n")?;
    let line = line?;
    if line.contains(&interrupt) {
        kill_process(getpid(), Signal::INT)?;
        return Err(ErrorKind::Interrupted.into());
    }
    Ok(line)
}

/// Reads one line. A single `read` suffices, because a terminal returns input line by line.
fn read_line(terminal: &mut File) -> io::Result<Vec<u8>> {
    let mut line = vec![0; LINE_MAX];
    let length = terminal.read(&mut line)?;
    line.truncate(length);
    Ok(line)
}

/// Prints a question to standard error, and returns whether the user answers `y` or `yes`.
pub fn confirm(question: &str) -> io::Result<bool> {
    ask(question, io::stdin().lock())
}

/// Like [`confirm`], for a command whose standard input has other data.
pub fn confirm_at_terminal(question: &str) -> io::Result<bool> {
    ask(question, BufReader::new(terminal()?))
}

/// Runs `confirm` on another thread, so that this thread can keep the connection alive.
pub async fn confirm_in_background(
    question: String,
    confirm: fn(&str) -> io::Result<bool>,
) -> io::Result<bool> {
    tasks::run_blocking(move || confirm(&question)).await.unwrap_or(Ok(false))
}

/// Opens the controlling terminal for reading.
pub fn terminal() -> io::Result<File> {
    File::open("/dev/tty")
}

fn ask(question: &str, input: impl BufRead) -> io::Result<bool> {
    eprint!("{question} [y/N] ");
    io::stderr().flush()?;
    let mut line = String::new();
    input.take(LINE_MAX as u64).read_line(&mut line)?;
    Ok(matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
}
