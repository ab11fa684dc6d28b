//! Renders the manual pages of a program. The program writes them itself, because `clap_mangen` would ignore
//! an error in closing a file.

use std::io;

use clap::Command;
use clap_mangen::Man;

/// Calls `write` with the file name and the content of each page: one for `command`, and one for each visible
/// subcommand.
pub fn render(command: Command, write: &dyn Fn(&str, &[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut command = command.disable_help_subcommand(true);
    command.build();

    let mut remaining = vec![&command];
    while let Some(command) = remaining.pop() {
        remaining.extend(command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()));

        let page = Man::new(command.clone());
        let mut content = Vec::new();
        page.render(&mut content)?;
        write(&page.get_filename(), &content)?;
    }
    Ok(())
}
