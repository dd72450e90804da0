//! Compares the rehearsal with Lua's own matching. If they took different paths, Lua's work would have no limit.

use mlua::{BString, Function};
use proptest::{collection::vec, prelude::*, sample::select};

use super::*;

const ITEMS: &[&str] = &[
    "a", "b", "1", ".", "%a", "%A", "%c", "%d", "%l", "%p", "%s", "%u", "%w", "%x", "%z", "%.", "%%", "%",
    "[ab]", "[^a]", "[]]", "[^]]", "[a-c]", "[a-]", "[%d-]", "[a-%%]", "[", "]", "*", "*", "+", "+", "-",
    "-", "?", "?", "(", ")", "(a*)", "(.)", "()", "%1", "%2", "%b()", "%baa", "%f[a]", "%f[^a]", "%f[%z]",
    "^", "$", "\0",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn rehearsal_ends_where_lua_does(
        text in vec(select(&b"aaaabbB1 \x0b.%-()]^$\0\xff"[..]), 0..10),
        items in vec(select(ITEMS), 0..6),
    ) {
        thread_local!(static LUA: Lua = Lua::new());
        let pattern = items.concat();
        LUA.with(|lua| {
            limits::start(lua).unwrap();
            let find: Function = lua.load("string.find").eval().unwrap();
            let is_plain = !pattern.split('\0').next().unwrap().contains(|c| "^$*+?.([%-".contains(c));
            if let Ok((_, end)) = find.call::<(Option<usize>, Option<usize>)>((BString::from(&*text), &*pattern))
                && !is_plain
            {
                let arguments = (lua.create_string(&text).unwrap(), lua.create_string(&pattern).unwrap(), 1, 1, 0);
                prop_assert_eq!(rehearse(lua, arguments).unwrap(), end);
            }
            Ok(())
        })?;
    }
}
