//! Translates RE2, as Go's `regexp/syntax` reads it, into the syntax of the `regex` crate.
//!
//! The two syntaxes look alike but differ in both directions: `[\w-.]`, `{id}` and `\Q..\E` are valid only in
//! RE2, and `[a&&b]`, `\<` and `\s` mean something else there. The translation escapes every literal and
//! resolves all flags, so the output depends on none of these differences. Groups do not capture, and lazy
//! repetition is dropped, because only whole matches are tested.

const MAX_REPEAT_COUNT: u32 = 1000;

/// UTF-16 surrogate code points. RE2 allows them in a pattern, but they never match.
const SURROGATES: std::ops::RangeInclusive<u32> = 0xd800..=0xdfff;

/// A class that matches nothing.
const EMPTY_CLASS: &str = r"[^\x00-\x{10ffff}]";

const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("missing closing )")]
    UnclosedGroup,
    #[error("unexpected )")]
    UnopenedGroup,
    #[error("invalid or unsupported group")]
    InvalidGroup,
    #[error("missing closing ]")]
    UnclosedClass,
    #[error("invalid character class or range")]
    InvalidClass,
    #[error("invalid escape sequence")]
    InvalidEscape,
    #[error("a repetition has nothing to repeat")]
    MissingOperand,
    #[error("nested repetition without a group")]
    NestedRepetition,
    #[error("a repeat count is above {MAX_REPEAT_COUNT}, or the minimum is above the maximum")]
    InvalidRepeatCount,
}

type Result<T> = std::result::Result<T, SyntaxError>;

#[derive(Debug, Clone, Copy, Default)]
struct Flags {
    ignore_case: bool,
    multi_line: bool,
    dot_matches_newline: bool,
}

#[derive(Default)]
struct Translator<'a> {
    rest: &'a str,
    output: String,
    flags: Flags,
    /// The flags to restore at the end of each open group.
    outer_flags: Vec<Flags>,
    /// Whether the output ends in something that can be repeated.
    can_repeat_last_item: bool,
}

pub(super) fn translate(pattern: &str) -> Result<String> {
    let mut translator = Translator { rest: pattern, ..Translator::default() };
    let mut follows_repetition = false;
    while !translator.rest.is_empty() {
        let repetition = translator.read_repetition()?;
        match &repetition {
            Some(_) if follows_repetition => return Err(SyntaxError::NestedRepetition),
            Some(_) if !translator.can_repeat_last_item => return Err(SyntaxError::MissingOperand),
            Some(repetition) => translator.output.push_str(repetition),
            None => translator.translate_token()?,
        }
        follows_repetition = repetition.is_some();
    }
    if translator.outer_flags.is_empty() { Ok(translator.output) } else { Err(SyntaxError::UnclosedGroup) }
}

impl<'a> Translator<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn next_char(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    /// Consumes the text up to and including `end`. Consumes nothing if there is no `end`.
    fn read_until(&mut self, end: &str) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    /// Reads a repetition operator and returns it as `{min,max}`. Returns `None` if there is none, including
    /// for a literal `{`.
    fn read_repetition(&mut self) -> Result<Option<String>> {
        let (min, max) = if self.eat("*") {
            (0, None)
        } else if self.eat("+") {
            (1, None)
        } else if self.eat("?") {
            (0, Some(1))
        } else if let Some((counts, rest)) = parse_repeat_counts(self.rest) {
            self.rest = rest;
            counts
        } else {
            return Ok(None);
        };
        if min > MAX_REPEAT_COUNT || max.is_some_and(|max| max > MAX_REPEAT_COUNT || max < min) {
            return Err(SyntaxError::InvalidRepeatCount);
        }
        self.eat("?");
        Ok(Some(format!("{{{min},{}}}", max.map(|max| max.to_string()).unwrap_or_default())))
    }

    fn translate_token(&mut self) -> Result<()> {
        let Some(next) = self.next_char() else { return Ok(()) };
        match next {
            '(' => self.open_group()?,
            ')' => {
                self.flags = self.outer_flags.pop().ok_or(SyntaxError::UnopenedGroup)?;
                self.push_operand(")");
            }
            '|' => {
                self.output.push('|');
                self.can_repeat_last_item = false;
            }
            '^' => self.push_operand(if self.flags.multi_line { "(?m:^)" } else { r"\A" }),
            '$' => self.push_operand(if self.flags.multi_line { "(?m:$)" } else { r"\z" }),
            '.' => self.push_operand(if self.flags.dot_matches_newline { "(?s:.)" } else { "." }),
            '[' => {
                let class = self.read_class()?;
                self.push_class(&class);
            }
            '\\' => self.translate_escape()?,
            literal => self.push_literal(literal.into()),
        }
        Ok(())
    }

    fn push_operand(&mut self, operand: &str) {
        self.output.push_str(operand);
        self.can_repeat_last_item = true;
    }

    fn push_class(&mut self, class: &str) {
        match self.flags.ignore_case {
            true => self.push_operand(&format!("(?i:{class})")),
            false => self.push_operand(class),
        }
    }

    fn push_literal(&mut self, code: u32) {
        self.push_class(&format!("[{}]", class_range(code, code)));
    }

    /// Parses the start of a group after `(`, including its name or flags, if any.
    fn open_group(&mut self) -> Result<()> {
        let outer = self.flags;
        if self.eat("?P<") || self.eat("?<") {
            let is_name = |name: &&str| {
                !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            };
            self.read_until(">").filter(is_name).ok_or(SyntaxError::InvalidGroup)?;
        } else if self.eat("?") {
            self.read_flags()?;
            if self.eat(")") {
                return Ok(());
            }
            self.eat(":").ok_or(SyntaxError::InvalidGroup)?;
        }
        self.outer_flags.push(outer);
        self.output.push_str("(?:");
        self.can_repeat_last_item = false;
        Ok(())
    }

    fn read_flags(&mut self) -> Result<()> {
        self.read_flag_letters(true);
        if self.eat("-") && self.read_flag_letters(false) == 0 {
            Err(SyntaxError::InvalidGroup)
        } else {
            Ok(())
        }
    }

    /// Consumes flag letters such as `i` or `s`, and turns those flags on or off. Returns the number of
    /// letters.
    fn read_flag_letters(&mut self, enable: bool) -> usize {
        let rest = self.rest.trim_start_matches(['i', 'm', 's', 'U']);
        let letters = &self.rest[..self.rest.len() - rest.len()];
        let Flags { ignore_case, multi_line, dot_matches_newline } = &mut self.flags;
        for (letter, flag) in [('i', ignore_case), ('m', multi_line), ('s', dot_matches_newline)] {
            if letters.contains(letter) {
                *flag = enable;
            }
        }
        self.rest = rest;
        letters.len()
    }

    /// Translates what follows a backslash outside a class.
    fn translate_escape(&mut self) -> Result<()> {
        let assertions = [("A", r"\A"), ("z", r"\z"), ("b", r"(?-u:\b)"), ("B", r"(?-u:\B)")];
        if let Some((_, assertion)) = assertions.into_iter().find(|(letter, _)| self.eat(letter)) {
            self.push_operand(assertion);
        } else if self.eat("Q") {
            let quoted = self.read_until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted.chars().for_each(|literal| self.push_literal(literal.into()));
        } else if let Some(class) = self.read_class_escape()? {
            self.push_class(&class);
        } else {
            let code = self.read_char_escape()?;
            self.push_literal(code);
        }
        Ok(())
    }

    /// Parses a character class after its opening `[`.
    fn read_class(&mut self) -> Result<String> {
        let negation = if self.eat("^") { "^" } else { "" };
        let mut items = String::new();
        // A `]` at the start of a character class is a literal and does not close the class.
        while items.is_empty() || !self.eat("]") {
            items += &self.read_class_item()?;
        }
        Ok(format!("[{negation}{items}]"))
    }

    fn read_class_item(&mut self) -> Result<String> {
        let start = self.rest;
        if self.eat("[:")
            && let Some(name) = self.read_until(":]")
        {
            let is_known = POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name));
            return if is_known { Ok(format!("[:{name}:]")) } else { Err(SyntaxError::InvalidClass) };
        }
        self.rest = start;
        if self.eat("\\")
            && let Some(class) = self.read_class_escape()?
        {
            return Ok(class);
        }
        self.rest = start;
        let first = self.read_class_char()?;
        let is_range = !self.rest.starts_with("-]") && self.eat("-");
        let last = if is_range { self.read_class_char()? } else { first };
        if last < first { Err(SyntaxError::InvalidClass) } else { Ok(class_range(first, last)) }
    }

    fn read_class_char(&mut self) -> Result<u32> {
        match self.next_char().ok_or(SyntaxError::UnclosedClass)? {
            '\\' => self.read_char_escape(),
            literal => Ok(literal.into()),
        }
    }

    /// Parses a class escape such as `\d` or `\p{Greek}`, starting after the backslash. Consumes nothing if
    /// the escape is not a class.
    fn read_class_escape(&mut self) -> Result<Option<String>> {
        for (letter, negated, items) in
            [("d", "D", "0-9"), ("s", "S", r"\t\n\f\r "), ("w", "W", "0-9A-Za-z_")]
        {
            if self.eat(letter) {
                return Ok(Some(format!("[{items}]")));
            }
            if self.eat(negated) {
                return Ok(Some(format!("[^{items}]")));
            }
        }
        let is_upper = self.eat("P");
        if !is_upper && !self.eat("p") {
            return Ok(None);
        }
        let name = match self.eat("{") {
            true => self.read_until("}").map(str::to_owned),
            false => self.next_char().map(String::from),
        };
        let name = name.ok_or(SyntaxError::InvalidClass)?;
        let negation = if name.starts_with('^') == is_upper { "" } else { "^" };
        let items = match name.strip_prefix('^').unwrap_or(&name) {
            "Cs" | "Surrogate" => EMPTY_CLASS.to_owned(),
            name => format!(r"\p{{{name}}}"),
        };
        Ok(Some(format!("[{negation}{items}]")))
    }

    /// Reads an escaped character after its backslash, and returns its code point.
    fn read_char_escape(&mut self) -> Result<u32> {
        let octal_digits = self.rest.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
        // An octal escape starts with 0 or has several digits. A single nonzero digit would be a
        // backreference, which RE2 does not support.
        if octal_digits > 1 || self.rest.starts_with('0') {
            return self.read_digits(octal_digits, 8);
        }
        Ok(match self.next_char().ok_or(SyntaxError::InvalidEscape)? {
            'x' if self.eat("{") => parse_code_point(self.read_until("}").unwrap_or_default(), 16)?,
            'x' => self.read_digits(2, 16)?,
            'a' => 0x07,
            't' => 0x09,
            'n' => 0x0a,
            'v' => 0x0b,
            'f' => 0x0c,
            'r' => 0x0d,
            other if other.is_ascii() && !other.is_ascii_alphanumeric() => other.into(),
            _ => return Err(SyntaxError::InvalidEscape),
        })
    }

    fn read_digits(&mut self, count: usize, radix: u32) -> Result<u32> {
        let (digits, rest) = self.rest.split_at_checked(count).ok_or(SyntaxError::InvalidEscape)?;
        self.rest = rest;
        parse_code_point(digits, radix)
    }
}

fn parse_code_point(digits: &str, radix: u32) -> Result<u32> {
    let code = u32::from_str_radix(digits, radix).ok();
    code.filter(|code| !digits.starts_with('+') && *code <= char::MAX.into())
        .ok_or(SyntaxError::InvalidEscape)
}

/// Parses a leading `{n}`, `{n,}` or `{n,m}`. Returns the minimum and maximum, and the remaining text.
fn parse_repeat_counts(text: &str) -> Option<((u32, Option<u32>), &str)> {
    let count = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        let has_leading_zero = digits.len() > 1 && digits.starts_with('0');
        (is_number && !has_leading_zero).then(|| digits.parse().unwrap_or(u32::MAX))
    };
    let (inner, rest) = text.strip_prefix('{')?.split_once('}')?;
    let (min, max) = inner.split_once(',').unwrap_or((inner, inner));
    let max = if max.is_empty() { None } else { Some(count(max)?) };
    Some(((count(min)?, max), rest))
}

/// Formats a range of code points as a character class item.
fn class_range(first: u32, last: u32) -> String {
    let first = if SURROGATES.contains(&first) { SURROGATES.end() + 1 } else { first };
    let last = if SURROGATES.contains(&last) { SURROGATES.start() - 1 } else { last };
    if first > last { EMPTY_CLASS.to_owned() } else { format!(r"\x{{{first:x}}}-\x{{{last:x}}}") }
}
