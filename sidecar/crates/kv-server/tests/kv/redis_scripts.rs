//! Tests scripts.

use crate::{
    redis::{run, start},
    redis_order::race,
    support::TestStore,
};

/// Replaces the script's spaces, at which the test client splits a command.
fn eval(script: &str, arguments: &str) -> String {
    format!("EVAL {} {arguments}", script.replace(' ', "\t"))
}

#[tokio::test]
async fn script_converts_values_as_redis_does() {
    let (_store, client) = start(TestStore::with_config).await;
    let script = "return {redis.call('set', KEYS[1], ARGV[1] + 1), redis.call('mget', KEYS[1], KEYS[2]), 2.9, true, nil, 1}";
    let by_digest = "EVALSHA bc70ae583496ef68242126e5f723b4224435af02 0";
    let commands =
        ["SELECT 1", &eval(script, "2 a b 41"), "GET a", by_digest, "SCRIPT LOAD return(7)", by_digest];
    let replies = run(client, &commands).await;
    assert!(replies.starts_with("+OK *4 +OK *2 $2 42 $-1 :2 :1 $2 42 -NOSCRIPT"), "{replies}");
    assert!(replies.ends_with(" :7"), "{replies}");
}

/// Runs each script with a string in key `a`, and checks how its reply starts. The replies are Redis 7.0's.
async fn check_replies(protocol: &str, cases: &[(&str, &str)]) {
    for (script, expected) in cases {
        let (_store, client) = start(TestStore::with_config).await;
        let replies = run(client, &[protocol, "SET a text", &eval(script, "2 a b")]).await;
        let reply = replies.split_once("+OK ").unwrap().1;
        assert!(reply.starts_with(expected), "{script}: {reply}");
    }
}

#[tokio::test]
async fn script_returns_the_types_of_resp3() {
    let cases = [
        ("return {double = 3.5}", "$3 3.5", ",3.5"),
        ("return {map = {a = 1}}", "*2 $1 a :1", "%1 $1 a :1"),
        ("return {set = {a = true}}", "*1 $1 a", "~1 $1 a"),
        ("return {big_number = '12345678901234567890'}", "$20 12345678901234567890", "(12345678901234567890"),
        ("return {verbatim_string = {format = 'txt', string = 'hi'}}", "$2 hi", "=6 txt:hi"),
        ("return {true, false, cjson.null}", "*3 :1 $-1 $-1", "*3 :1 _ _"),
        ("redis.setresp(3) return {true, false}", "*2 :1 :0", "*2 #t #f"),
        ("redis.setresp(3) return type(redis.call('get', 'b'))", "$3 nil", "$3 nil"),
        (
            "redis.setresp(3) redis.call('hset', 'b', 'f', 1) return redis.call('hgetall', 'b').map.f",
            "$1 1",
            "$1 1",
        ),
    ];
    check_replies("HELLO 2", &cases.map(|(script, resp2, _)| (script, resp2))).await;
    check_replies("HELLO 3", &cases.map(|(script, _, resp3)| (script, resp3))).await;
}

#[tokio::test]
async fn script_has_the_errors_and_functions_of_redis() {
    let cases = [
        ("return {pcall(redis.call, 'incr', 'a')}", "*2 $-1 $43 ERR value is not an integer or out of range"),
        (
            "return {xpcall(function() redis.call('hlen', 'a') end, function(e) return e.err end)}",
            "*2 $-1 $65 WRONGTYPE",
        ),
        ("return {xpcall(function() return 1, 2 end, tostring)}", "*3 :1 :1 :2"),
        ("return redis.call('incr', 'a')", "-ERR value is not an integer or out of range script: "),
        ("error({err = 'MY_CODE'})", "-MY_CODE script: "),
        (
            "\nerror(7)",
            "-ERR user_script:2: 7 script: 8a831f71a8b712cb186c8003fab27cc6d7123408, on @user_script:2.",
        ),
        ("return (", "-ERR Error compiling script (new function): user_script:1:"),
        ("return redis.error_reply('failed')", "-ERR failed"),
        (
            "redis.log(redis.LOG_DEBUG, 'x') redis.set_repl(redis.REPL_ALL) return redis.REDIS_VERSION_NUM",
            ":458752",
        ),
        (
            "for name in pairs(redis) do if name == 'call' then return type(rawget(_G, 'redis')) end end",
            "$5 table",
        ),
        ("local t = {} for i = 1, 7900 do t[i] = 'a' end return redis.call('exists', unpack(t))", ":7900"),
        ("#!lua\nreturn redis.call('del', 'a')", ":1"),
        ("#!lua flags=no-writes\nreturn redis.call('get', 'a')", "$4 text"),
        (
            "#!lua flags=no-writes,allow-stale\nreturn redis.call('del', 'a')",
            "-ERR Write commands are not allowed",
        ),
        ("#!lua flags=other\nreturn 1", "-ERR Unexpected flag in script shebang: other"),
    ];
    check_replies("HELLO 2", &cases).await;
}

#[tokio::test]
async fn script_encodes_and_decodes_json_as_redis_does() {
    let cases = [
        (
            r#"return {ok = cjson.encode({1, {a = '/"\0\t'}, {}, true, cjson.null, 0.1, 1767600000123456})}"#,
            r#"+[1,{"a":"\/\"\u0000\t"},{},true,null,0.1,1.7676000001235e+15]"#,
        ),
        ("return {ok = cjson.encode({{[1] = 1, [4] = 2}, {[0] = 1}})}", r#"+[[1,null,null,2],{"0":1}]"#),
        (
            r#"local t = cjson.decode(' {"a": [-1.5e3, false, null]} ').a return {t[1], t[2] == false, t[3] == cjson.null}"#,
            "*3 :-1500 :1 :1",
        ),
        (r#"return cjson.decode('"\\u00e9\\u20ac\\ud83d\\ude00\\/"')"#, "$10 é€😀/"),
        (r"return cjson.decode(cjson.encode('\255\0\127')) == '\255\0\127'", ":1"),
        (
            "return {pcall(cjson.decode, 'x')}",
            "*2 $-1 $53 Expected value but found invalid token at character 1",
        ),
        (
            r#"for _, json in ipairs({'', '[1,]', '[1 2]', '{"a"}', '{a:1}', '1 1', '"a', '"\\ud83d"', '.5', '[1}'}) do
                 if pcall(cjson.decode, json) then return json end
               end"#,
            "$-1",
        ),
        (
            "return {pcall(cjson.encode, {[40] = 1})}",
            "*2 $-1 $48 Cannot serialise table: excessively sparse array",
        ),
    ];
    check_replies("HELLO 2", &cases).await;
}

#[tokio::test]
async fn script_matches_patterns_that_are_cheap_whatever_their_worst_case() {
    let cases = [
        ("return {('550e8400-e29b-41d4-a716-446655440000'):find('%x+%-%x+%-%x+%-%x+%-%x+')}", "*2 :1 :36"),
        ("return select(6, ('2027-01-05T11:39:19Z'):match('(%d+)-(%d+)-(%d+)T(%d+):(%d+):(%d+)'))", "$2 19"),
        ("return #('a'):rep(600):match('^%s*(.-)%s*$')", ":600"),
        (r#"return (('x'):rep(4000) .. '"version":12'):match('"version"%s*:%s*(%d+)')"#, "$2 12"),
        ("local n = 0 for _ in ('abcdefg,'):rep(1000):gmatch('(.-),') do n = n + 1 end return n", ":1000"),
        ("return select(2, ('abcdefg,'):rep(1000):gsub('[^,]+', '%0%0'))", ":1000"),
        ("return {('a.b.'):find('.', -2, true)}", "*2 :4 :4"),
        ("return {('abc'):gsub('%w', '%0%0', 2)}", "*2 $5 aabbc :2"),
    ];
    check_replies("HELLO 2", &cases).await;
}

/// Redis refuses this, but scripts that were written for the store may rely on it.
#[tokio::test]
async fn script_can_assign_globals_and_extend_libraries() {
    let script = "count = 2 function string.twice(text) return text:rep(count) end return ('a'):twice()";
    check_replies("HELLO 2", &[(script, "$2 aa")]).await;
}

#[tokio::test]
async fn script_changes_nothing_for_the_next_one() {
    let changes = [
        "x = 1",
        "rawset(_G, 'x', 1)",
        "math.x = 1",
        "redis.call = 1",
        "x = 1 error(setmetatable({}, {__tostring = error}))",
        "table.insert(math, 1)",
        "getmetatable('').__index.x = 1",
        "setmetatable(_G, nil)",
        "select(2, pairs(math)).x = 1",
        "KEYS.x = 1 redis.setresp(3)",
    ];
    let probe = "return rawget(_G, 'x') or math.x or math[1] or ('').x or KEYS.x or redis.call('get', 'a') == false and 7";
    for change in changes {
        let (_store, client) = start(TestStore::with_config).await;
        let replies = run(client, &[&eval(change, "1 a"), &eval(probe, "1 a")]).await;
        assert!(replies.ends_with(" :7"), "{change}: {replies}");
    }
}

#[tokio::test]
async fn scripts_share_an_interpreter_until_it_holds_too_much() {
    let (_store, client) = start(TestStore::with_config).await;
    let identify = eval("return {ok = tostring(math)}", "0");
    let large = eval("return #('x'):rep(1e6)", "0");
    let commands = [&identify, &identify].into_iter().chain([&large; 10]).map(String::as_str);
    let replies = run(client, &commands.collect::<Vec<_>>()).await;
    let tables: Vec<&str> = replies.split(' ').filter(|word| word.starts_with("0x")).collect();
    assert!(tables[0] == tables[1] && replies.matches(":1000000").count() == 10, "{replies}");
}

#[tokio::test]
async fn script_uses_keys_that_it_does_not_declare() {
    let cases = [
        ("redis.call('set', 'c', 1) return redis.call('del', unpack(redis.call('keys', '*')))", ":2"),
        ("return redis.call('scan', 0)[2]", "*1 $1 a"),
        ("return redis.call('eval', 'return 1', 0)", "-ERR This Redis command is not allowed from script"),
        ("return redis.call('multi')", "-ERR This Redis command is not allowed from script"),
    ];
    check_replies("HELLO 2", &cases).await;
}

#[tokio::test]
async fn script_selects_a_database_only_for_itself() {
    let (_store, client) = start(TestStore::with_config).await;
    let script = eval("redis.call('select', 1) return redis.call('incr', 'a')", "0");
    assert_eq!(run(client, &[&script, "GET a", "SELECT 1", "GET a"]).await, ":1 $-1 +OK $1 1");
}

#[tokio::test]
async fn read_only_script_cannot_write() {
    let (_store, client) = start(TestStore::with_config).await;
    let read_only = |script| eval(script, "0").replacen("EVAL", "EVAL_RO", 1);
    let commands =
        ["SET a 1", &read_only("return redis.call('del', 'a')"), &read_only("return redis.call('get', 'a')")];
    let replies = run(client, &commands).await;
    assert!(
        replies.starts_with("+OK -ERR Write commands are not") && replies.ends_with(" $1 1"),
        "{replies}"
    );
}

#[tokio::test]
async fn script_reads_the_clock() {
    let (_store, client) = start(TestStore::with_config).await;
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_micros();
    let before = now();
    let reply = run(client, &[&eval("local t = redis.call('TIME') return t[1] * 1e6 + t[2]", "0")]).await;
    assert!(reply[1..].parse().is_ok_and(|time| (before..=now()).contains(&time)), "{reply}");
}

#[tokio::test]
async fn script_stays_within_its_sandbox_time_and_memory() {
    let cases = [
        ("return redis.call('get', 'sidecar-logins/a')", "-NOPERM keys under"),
        ("return os.getenv('HOME')", "nonexistent global variable 'os'"),
        ("return loadstring('return 1')", "-NOPERM the store's scripts lack"),
        ("return pcall(function() return cmsgpack end)", "-NOPERM the store's scripts lack"),
        ("cjson.encode_max_depth(1)", "-NOPERM the store's scripts lack"),
        ("redis.set_repl(redis.REPL_NONE)", "-NOPERM the store's scripts lack"),
        ("while true do pcall(function() while true do end end) end", "after 200 ms"),
        ("return ('x'):rep(1e8)", "at 8 MiB"),
        ("return pcall(string.rep, 'x', 1e8)", "at 8 MiB"),
        ("local function spin() while true do end end xpcall(spin, spin)", "after 200 ms"),
        ("return ('a'):rep(100):find(('a*'):rep(20) .. 'b')", "-NOPERM the script was stopped"),
        ("return ('a'):rep(100):match(('.-'):rep(20) .. 'b', -1e300)", "-NOPERM the script was stopped"),
        ("for _ in ('^'):rep(100):gmatch(('^*'):rep(20) .. 'b') do end", "-NOPERM the script was stopped"),
        ("return ('a'):rep(1e5):gsub('x*', ('%0'):rep(1e5), 2 ^ 32 + 1e6)", "-NOPERM the script was stopped"),
        ("return ('a'):rep(1e5):find(('a?'):rep(1e5))", "200 repetitions"),
        ("local t, s = {}, ('a'):rep(1e5) for i = 1, 1e5 do t[i] = s end table.sort(t)", "after 200 ms"),
        (
            "local t = {} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
            "-NOPERM the script was stopped",
        ),
        ("local t = {} for i = 1, 30 do t = {t, t} end return t", "-NOPERM the "),
        ("local t = {} t[1] = t return cjson.encode(t)", "excessive nesting"),
        ("local function f() return (('a'):gsub('a', f)) end return f()", "nested too deeply"),
        ("table.insert({}, -2e9, 1)", "out of range"),
        ("return unpack({}, 0, 2147483647)", "out of range"),
        ("local t = {} t[1] = t return t", "nested too deeply"),
        ("return {err = 'A\\r\\n+OK'}", "-A  +OK"),
        ("\x1bLua", "-ERR"),
    ];
    for (script, expected) in cases {
        let (_store, client) = start(TestStore::with_config).await;
        let replies =
            run(client, &[&eval(script, "1 a"), &eval("return {ok = ('PING'):gsub('I', 'O')}", "0")]).await;
        assert!(replies.contains(expected) && replies.ends_with("+PONG"), "{script}: {replies}");
    }
}

#[tokio::test]
async fn script_is_atomic_across_stores() {
    let script = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n";
    let replies = race(&vec![eval(script, "1 a"); 50]).await;
    assert!((1..=100).all(|number| replies.contains(&format!(":{number} "))), "{replies}");
}
