//! Looks ahead in a client's input.

use super::{
    call::Arguments,
    commands::Command,
    parser::{Parsed, parse},
};

/// A request takes no further commands once it has this size.
const MAX_PIPELINE_BYTES: usize = 64 * 1024;

/// Returns the length of the commands that can share a request with the first one in `input`, which has `first_length`.
pub(super) fn pipeline_length(input: &[u8], first_length: usize) -> usize {
    let mut length = first_length;
    let mut is_in_transaction = false;
    visit_commands(&input[first_length..], |command, _, end| {
        match command.name {
            "multi" => is_in_transaction = true,
            "exec" | "discard" => is_in_transaction = false,
            "select" | "unwatch" | "script" => {}
            name if name == "quit" || command.operation.is_none() && !is_in_transaction => return false,
            _ => {}
        }
        if !is_in_transaction {
            length = first_length + end;
        }
        first_length + end < MAX_PIPELINE_BYTES
    });
    length
}

/// Calls `visit` with each command, its arguments and the offset of its end, until that returns `false` or a command is
/// incomplete or invalid.
pub(super) fn visit_commands(
    input: &[u8],
    mut visit: impl FnMut(&'static Command, Arguments<'_>, usize) -> bool,
) {
    let mut words = Vec::new();
    let mut end = 0;
    while end < input.len()
        && let Ok(Parsed::Complete(length)) = parse(&input[end..], &mut words)
        && let [name, arguments @ ..] = words.as_slice()
        && let Ok(command) = Command::find(name, arguments)
        && visit(command, arguments, end + length)
    {
        end += length;
    }
}
