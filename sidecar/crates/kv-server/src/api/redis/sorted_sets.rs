//! The commands that read and change sorted sets.

use std::{
    collections::BTreeMap,
    ops::{Bound, Range, RangeBounds},
};

use super::{
    call::{Arguments, Call, Outcome, integer},
    collection::{Collection, Field, Kind::SortedSet},
    error::Error,
    reply::Replies,
    score,
    sets::positive_count,
};

const ALL_SCORES: Range<u64> = 0..u64::MAX;

/// What the ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Name,
}

type NameBound<'a> = Bound<&'a [u8]>;

enum Selection<'a> {
    /// Inclusive ranks, which count from the end if they are negative.
    Ranks(i64, i64),
    /// The [ordinals](score::ordinal) of the scores.
    Scores(Range<u64>),
    /// `None` if a bound is at the wrong infinity.
    Names(Option<(NameBound<'a>, NameBound<'a>)>),
}

impl<'a> Selection<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Error> {
        let score_bound = |text: &[u8], is_end: bool| {
            let score = score::parse(text.strip_prefix(b"(").unwrap_or(text));
            let score = score.map_err(|_| Error::Invalid("min or max is not a float"))?;
            Ok::<_, Error>(score::ordinal(score) + u64::from(text.starts_with(b"(") != is_end))
        };
        let name_bound = |text: &'a [u8], infinity: u8| match text {
            [b'[', name @ ..] => Ok(Some(Bound::Included(name))),
            [b'(', name @ ..] => Ok(Some(Bound::Excluded(name))),
            [sign @ (b'-' | b'+')] => Ok((*sign == infinity).then_some(Bound::Unbounded)),
            _ => Err(Error::Invalid("min or max not valid string range item")),
        };
        Ok(match by {
            By::Rank => Self::Ranks(integer(min)?, integer(max)?),
            By::Score => Self::Scores(score_bound(min, false)?..score_bound(max, true)?),
            By::Name => Self::Names(name_bound(min, b'-')?.zip(name_bound(max, b'+')?)),
        })
    }

    fn apply(self, set: Collection<'a>, is_reversed: bool) -> Box<dyn Iterator<Item = Field<'a>> + 'a> {
        let ordered = |scores, is_reversed| -> Box<dyn Iterator<Item = Field<'a>>> {
            if is_reversed { Box::new(set.sorted(scores).rev()) } else { set.sorted(scores) }
        };
        match self {
            Self::Scores(scores) => ordered(scores, is_reversed),
            Self::Names(bounds) => {
                let is_selected = move |[name, _]: &Field<'a>| {
                    bounds.is_some_and(|bounds| RangeBounds::<[u8]>::contains(&bounds, *name))
                };
                Box::new(ordered(ALL_SCORES, is_reversed).filter(is_selected))
            }
            Self::Ranks(first, last) => {
                let length = set.len() as i64;
                let from_start = |rank: i64| if rank < 0 { rank + length } else { rank };
                let (start, end) = (from_start(first).max(0), from_start(last).min(length - 1) + 1);
                let count = end.saturating_sub(start).max(0) as usize;
                if count == 0 || start <= length - end {
                    return Box::new(ordered(ALL_SCORES, is_reversed).skip(start as usize).take(count));
                }
                let from_end = ordered(ALL_SCORES, !is_reversed).skip((length - end) as usize).take(count);
                Box::new(from_end.collect::<Vec<_>>().into_iter().rev())
            }
        }
    }
}

pub(super) fn add(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    const OPTIONS: [&[u8]; 6] = [b"nx", b"xx", b"gt", b"lt", b"ch", b"incr"];
    let is_option = |word: &&&[u8]| OPTIONS.iter().any(|option| word.eq_ignore_ascii_case(option));
    let (options, words) = arguments[1..].split_at(arguments[1..].iter().take_while(is_option).count());
    let [only_new, only_existing, only_higher, only_lower, counts_changes, increments] =
        OPTIONS.map(|option| options.iter().any(|word| word.eq_ignore_ascii_case(option)));
    let (pairs @ [_, ..], []) = words.as_chunks::<2>() else { return Err(Error::Syntax) };
    if only_new && only_existing {
        return Err(Error::Invalid("XX and NX options at the same time are not compatible"));
    } else if u8::from(only_new) + u8::from(only_higher) + u8::from(only_lower) > 1 {
        return Err(Error::Invalid("GT, LT, and/or NX options at the same time are not compatible"));
    } else if increments && pairs.len() > 1 {
        return Err(Error::Invalid("INCR option supports a single increment-element pair"));
    }
    let scores: Vec<f64> = pairs.iter().map(|[text, _]| score::parse(text)).collect::<Result<_, _>>()?;
    let set = Collection::open(call.node, SortedSet, arguments[0])?;
    let mut updates = BTreeMap::<&[u8], [u8; 8]>::new();
    let (mut count, mut result) = (0, None);
    for (mut new, [_, name]) in scores.into_iter().zip(pairs) {
        let old = updates.get(name).map(|stored| &stored[..]).or_else(|| set.get(name)).map(score::decode);
        if old.map_or(only_existing, |_| only_new) {
            continue;
        }
        new += old.filter(|_| increments).unwrap_or_default();
        if new.is_nan() {
            return Err(Error::Invalid("resulting score is not a number (NaN)"));
        } else if old.is_some_and(|old| only_higher && new <= old || only_lower && new >= old) {
            continue;
        }
        result = Some(new);
        if old != Some(new) {
            count += usize::from(old.is_none() || counts_changes);
            updates.insert(name, score::ordinal(new).to_be_bytes());
        }
    }
    let fields: Vec<Field<'_>> = updates.iter().map(|(name, stored)| [*name, stored]).collect();
    call.edit(SortedSet, arguments[0]).set(&fields)?;
    if increments { write_score(call.reply, result) } else { call.reply_integer(count) }
}

pub(super) fn get(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let set = Collection::open(call.node, SortedSet, arguments[0])?;
    arguments[1..].iter().try_for_each(|name| write_score(call.reply, set.get(name).map(score::decode)))
}

pub(super) fn get_many(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    call.reply.array(arguments.len() - 1);
    get(call, arguments)
}

pub(super) fn rank<const IS_REVERSED: bool>(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let set = Collection::open(call.node, SortedSet, arguments[0])?;
    let mut fields = Selection::Scores(ALL_SCORES).apply(set, IS_REVERSED);
    match set.get(arguments[1]).and_then(|_| fields.position(|[name, _]| name == arguments[1])) {
        Some(rank) => call.reply.integer(rank),
        None => call.reply.null(),
    }
    Ok(())
}

pub(super) fn count(call: &mut Call<'_>, arguments: Arguments<'_>, by: By) -> Outcome {
    let selection = Selection::parse(by, arguments[1], arguments[2])?;
    let count = selection.apply(Collection::open(call.node, SortedSet, arguments[0])?, false).count();
    call.reply_integer(count)
}

pub(super) fn range(
    call: &mut Call<'_>,
    arguments: Arguments<'_>,
    mut by: By,
    mut is_reversed: bool,
) -> Outcome {
    let (mut has_scores, mut offset, mut limit) = (false, 0, -1);
    let (mut options, is_general) = (&arguments[3..], call.name == "zrange");
    while let Some(option) = options.split_off_first() {
        match (option.to_ascii_lowercase().as_slice(), options) {
            (b"withscores", _) => has_scores = true,
            (b"limit", [start, count, rest @ ..]) => {
                (offset, limit, options) = (integer(start)?, integer(count)?, rest)
            }
            (b"rev", _) if is_general && !is_reversed => is_reversed = true,
            (b"byscore", _) if is_general && by == By::Rank => by = By::Score,
            (b"bylex", _) if is_general && by == By::Rank => by = By::Name,
            _ => return Err(Error::Syntax),
        }
    }
    if by == By::Rank && limit != -1 {
        let message = "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
        return Err(Error::Invalid(message));
    } else if by == By::Name && has_scores {
        return Err(Error::Invalid("syntax error, WITHSCORES not supported in combination with BYLEX"));
    }
    let (min, max) = if is_reversed && by != By::Rank { (2, 1) } else { (1, 2) };
    let selection = Selection::parse(by, arguments[min], arguments[max])?;
    let fields = selection.apply(Collection::open(call.node, SortedSet, arguments[0])?, is_reversed);
    // A negative offset skips all members, and a negative limit takes all.
    let [offset, limit] = [if by == By::Rank { 0 } else { offset }, limit].map(|number| number as usize);
    let fields: Vec<_> = fields.skip(offset).take(limit).collect();
    write_fields(call.reply, &fields, has_scores, call.reply.is_resp3)
}

pub(super) fn remove_range(call: &mut Call<'_>, arguments: Arguments<'_>, by: By) -> Outcome {
    let selection = Selection::parse(by, arguments[1], arguments[2])?;
    let fields = selection.apply(Collection::open(call.node, SortedSet, arguments[0])?, false);
    let names: Vec<_> = fields.map(|[name, _]| name.to_vec()).collect();
    let count = call.edit(SortedSet, arguments[0]).remove(&names)?;
    call.reply_integer(count)
}

pub(super) fn pop<const IS_REVERSED: bool>(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let count = arguments.get(1).map(|count| positive_count(count)).transpose()?;
    let set = Collection::open(call.node, SortedSet, arguments[0])?;
    let fields: Vec<_> =
        Selection::Scores(ALL_SCORES).apply(set, IS_REVERSED).take(count.unwrap_or(1)).collect();
    write_fields(call.reply, &fields, true, call.reply.is_resp3 && count.is_some())?;
    let names: Vec<_> = fields.iter().map(|[name, _]| name.to_vec()).collect();
    call.edit(SortedSet, arguments[0]).remove(&names).map(drop)
}

fn write_fields(reply: &mut Replies, fields: &[Field<'_>], has_scores: bool, has_pairs: bool) -> Outcome {
    reply.array(if has_scores && !has_pairs { 2 } else { 1 } * fields.len());
    for [name, stored] in fields {
        if has_scores && has_pairs {
            reply.array(2);
        }
        reply.optional_string(Some(name))?;
        if has_scores {
            reply.double(&score::format(score::decode(stored)));
        }
    }
    Ok(())
}

fn write_score(reply: &mut Replies, score: Option<f64>) -> Outcome {
    match score {
        Some(score) => reply.double(&score::format(score)),
        None => reply.null(),
    }
    reply.check_size()
}
