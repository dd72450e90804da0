//! Statically detects errors in templates.
//!
//! The check walks the syntax tree and tracks what is certain about each expression. A work budget bounds the
//! check's time and memory. Once the budget is used up, the rest of the template is accepted unchecked.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use minijinja::{
    Environment, Error, ErrorKind,
    machinery::{
        ast::{self, BinOpKind, CallArg, Expr, Stmt, UnaryOpKind},
        parse,
    },
    tests::{is_filter, is_test},
    value::{Kwargs, Value, ValueKind},
};

use super::{
    template_depth::{MAX_DEPTH, find_line_exceeding_max_depth},
    template_environment::{build_environment, with_large_stack},
};

/// Maximum amount of work for checking one template. One unit pays for a syntax node, a copied variable, or
/// [`BYTES_PER_WORK_UNIT`] bytes of a constant.
const WORK_BUDGET: usize = 20_000;
const BYTES_PER_WORK_UNIT: usize = 16;
/// Work budget consumed by evaluating one filter, function or operator during the check.
const CONST_EVAL_WORK_UNITS: usize = 10;

/// Instruction limit (MiniJinja fuel) for evaluating one operation during the check. If it is exceeded, the
/// result is treated as unknown.
const CONST_EVAL_MAX_INSTRUCTIONS: u64 = 100;
const CONST_EVAL_MAX_VALUE_BYTES: u64 = 4096;
const MAX_SUGGESTED_NAME_BYTES: usize = 64;

/// Filters that always return a string.
const STRING_FILTERS: [&str; 11] = [
    "b64decode",
    "b64encode",
    "indent",
    "join",
    "lower",
    "replace",
    "to_yaml",
    "tojson",
    "trim",
    "upper",
    "urlencode",
];

/// Filters that turn an undefined value into `null` or an empty string instead of failing. Passing them a
/// value that is always undefined is still reported as a mistake.
const FILTERS_ACCEPTING_UNDEFINED: [&str; 3] = ["tojson", "urlencode", "urlencode_path"];

/// Tests with which a template finds out whether a name exists, or what type it has.
const GUARD_TESTS: [&str; 11] = [
    "boolean",
    "defined",
    "float",
    "int",
    "integer",
    "iterable",
    "mapping",
    "number",
    "sequence",
    "string",
    "undefined",
];

const LOOP_FIELDS: [&str; 11] = [
    "depth",
    "depth0",
    "first",
    "index",
    "index0",
    "last",
    "length",
    "nextitem",
    "previtem",
    "revindex",
    "revindex0",
];

/// The methods of `loop`, which is the only value that has any.
const LOOP_METHODS: [&str; 2] = ["changed", "cycle"];

/// Selects the errors that a check reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strictness {
    /// Only errors that every rendering would hit. These invalidate a policy, so adding to them would reject
    /// stored policies.
    Lenient,
    /// Errors in any loop or branch, and unknown names that rendering would ignore.
    Strict,
}

/// An error in a template.
#[derive(Debug, Clone, PartialEq, Eq, derive_ctor::ctor)]
pub(crate) struct TemplateCheckError {
    pub(crate) line: usize,
    #[ctor(into)]
    pub(crate) cause: String,
    #[ctor(into)]
    pub(crate) remedy: String,
}

type CheckResult<T = ()> = Result<T, TemplateCheckError>;

/// Checks a template, given the names of the strings and of the maps that are available to it.
pub(crate) fn check_template(
    text: &str,
    strings: &[&str],
    maps: &[&str],
    strictness: Strictness,
) -> CheckResult {
    let analyze = || {
        let mut environment = build_environment(CONST_EVAL_MAX_VALUE_BYTES).map_err(syntax_error)?;
        environment.set_fuel(Some(CONST_EVAL_MAX_INSTRUCTIONS));
        if let Some(line) = find_line_exceeding_max_depth(text, &environment) {
            return Err(depth_error(line));
        }
        let tree = parse(text, "template", environment.syntax().clone()).map_err(syntax_error)?;
        let functions = environment.globals().map(|(name, _)| {
            (name, if name == "range" { AbstractValue::RangeFunction } else { AbstractValue::Unknown })
        });
        let mut scope: Scope<'_> = functions.collect();
        scope.extend(strings.iter().map(|name| (*name, AbstractValue::AnyString)));
        let is_strict = strictness == Strictness::Strict;
        let map = if is_strict { AbstractValue::StringMap } else { AbstractValue::Json };
        scope.extend(maps.iter().map(|name| (*name, map.clone())));
        let names = [strings, maps].concat();
        let analyzer = Analyzer {
            environment: &environment,
            input_names: &names,
            is_strict,
            guarded_names: RefCell::default(),
            remaining_budget: Cell::new(WORK_BUDGET),
        };
        analyzer.check_statement(&tree, &mut scope)
    };
    // If the thread cannot be spawned, skip the check. Rendering will still report any errors.
    with_large_stack(analyze).unwrap_or(Ok(()))
}

fn syntax_error(error: Error) -> TemplateCheckError {
    let remedy = "correct the Jinja syntax, as in {{ name }} and {% if name %}...{% endif %}";
    TemplateCheckError::new(error.line().unwrap_or(1), describe_error(&error), remedy)
}

fn describe_error(error: &Error) -> String {
    error.detail().map_or_else(|| error.kind().to_string(), str::to_owned)
}

fn error_at(
    expression: &Expr<'_>,
    cause: impl Into<String>,
    remedy: impl Into<String>,
) -> TemplateCheckError {
    TemplateCheckError::new(expression.span().start_line as usize, cause, remedy)
}

fn depth_error(line: usize) -> TemplateCheckError {
    let cause = format!("more than {MAX_DEPTH} operators, brackets or conditions are nested");
    TemplateCheckError::new(line, cause, "split the expression with {% set %}")
}

/// The statically known type or value of an expression, regardless of the template's inputs.
#[derive(Debug, Clone)]
enum AbstractValue {
    Unknown,
    Undefined,
    /// A string with unknown content.
    AnyString,
    /// A known number, boolean, string or `none`.
    Constant(Value),
    /// A list with at least one item.
    NonEmptyList,
    /// The result of `from_json` or `from_yaml`, or a part of it.
    Json,
    /// The map of a key prefix.
    StringMap,
    /// The keys and values of such a map.
    StringPairs,
    /// A list of strings.
    Strings,
    /// The variable `loop`.
    Loop,
    /// The built-in function `range`.
    RangeFunction,
}

impl AbstractValue {
    fn from_value(value: Value) -> Self {
        match value.kind() {
            ValueKind::None | ValueKind::Bool | ValueKind::Number | ValueKind::String => {
                Self::Constant(value)
            }
            ValueKind::Seq | ValueKind::Iterable if value.len().is_some_and(|len| len > 0) => {
                Self::NonEmptyList
            }
            _ => Self::Unknown,
        }
    }

    /// Returns the value that iterating or unpacking this one yields.
    fn item(&self) -> Self {
        match self {
            Self::StringMap | Self::Strings => Self::AnyString,
            Self::StringPairs => Self::Strings,
            _ => Self::Unknown,
        }
    }

    /// Returns the concrete value, if it is statically known.
    fn known_value(&self) -> Option<Value> {
        match self {
            Self::Undefined => Some(Value::UNDEFINED),
            Self::Constant(value) => Some(value.clone()),
            _ => None,
        }
    }
}

/// Maps each variable that may be defined to what is statically known about it.
type Scope<'a> = BTreeMap<&'a str, AbstractValue>;

struct Analyzer<'a> {
    environment: &'a Environment<'static>,
    input_names: &'a [&'a str],
    is_strict: bool,
    /// The names that the template has tested or given a default. A strict check assumes nothing about them.
    guarded_names: RefCell<BTreeSet<String>>,
    remaining_budget: Cell<usize>,
}

impl<'a> Analyzer<'a> {
    /// Deducts `units` from the work budget. Returns `false` once the budget is used up, and the rest of the
    /// template is then accepted unchecked.
    fn try_spend_work_budget(&self, units: usize) -> bool {
        self.remaining_budget.set(self.remaining_budget.get().saturating_sub(units));
        self.remaining_budget.get() > 0
    }

    /// Deducts the cost of evaluating an operation on `values` from the work budget. Returns `false` once the
    /// budget is used up.
    fn try_spend_const_eval_budget<'v>(&self, values: impl IntoIterator<Item = &'v Value>) -> bool {
        let bytes: usize = values.into_iter().filter_map(Value::as_str).map(str::len).sum();
        self.try_spend_work_budget(CONST_EVAL_WORK_UNITS + bytes / BYTES_PER_WORK_UNIT)
    }

    /// Copies the scope for a branch, if the budget allows it.
    fn clone_scope_for_branch(&self, scope: &Scope<'a>) -> Option<Scope<'a>> {
        self.try_spend_work_budget(scope.len()).then(|| scope.clone())
    }

    /// Combines the results of two branches, only one of which is rendered.
    fn join_branches<T>(&self, first: CheckResult<T>, second: CheckResult<T>) -> CheckResult<T> {
        if self.is_strict { first.and(second) } else { second.or(first) }
    }

    /// Checks expressions that a lenient check skips.
    fn check_if_strict<'e>(
        &self,
        expressions: impl IntoIterator<Item = &'e Expr<'a>>,
        scope: &Scope<'a>,
    ) -> CheckResult
    where
        'a: 'e,
    {
        let mut checked = expressions.into_iter().filter(|_| self.is_strict);
        checked.try_for_each(|expression| self.eval(expression, scope).map(drop))
    }

    /// Records that the template is prepared for `expression` to be undefined, or to have another type.
    fn guard(&self, expression: &Expr<'a>) {
        match expression {
            Expr::Var(variable) => self.guarded_names.borrow_mut().extend([variable.id.to_owned()]),
            Expr::GetAttr(field) => self.guard(&field.expr),
            Expr::GetItem(item) => self.guard(&item.expr),
            Expr::Filter(filter) if matches!(filter.name, "default" | "d") => {
                if let Some(CallArg::Pos(fallback)) = filter.args.first() {
                    self.guard(fallback);
                }
            }
            _ => {}
        }
    }

    fn is_guarded(&self, name: &str) -> bool {
        self.is_strict && self.guarded_names.borrow().contains(name)
    }

    fn check_block(&self, statements: &[Stmt<'a>], scope: &mut Scope<'a>) -> CheckResult {
        statements.iter().try_for_each(|statement| self.check_statement(statement, scope))
    }

    fn check_statement(&self, statement: &Stmt<'a>, scope: &mut Scope<'a>) -> CheckResult {
        if !self.try_spend_work_budget(1) {
            return Ok(());
        }
        match statement {
            Stmt::Template(template) => self.check_block(&template.children, scope),
            Stmt::EmitRaw(_) => Ok(()),
            Stmt::EmitExpr(emit) => self.eval_rejecting_undefined(&emit.expr, scope).map(drop),
            Stmt::IfCond(branch) => match self.eval_rejecting_undefined(&branch.expr, scope)? {
                AbstractValue::Constant(value) if value.is_true() => {
                    self.check_block(&branch.true_body, scope)
                }
                AbstractValue::Constant(_) => self.check_block(&branch.false_body, scope),
                _ => {
                    let Some(mut other) = self.clone_scope_for_branch(scope) else { return Ok(()) };
                    let first = self.check_block(&branch.true_body, scope);
                    let second = self.check_block(&branch.false_body, &mut other);
                    merge_scopes(scope, other);
                    self.join_branches(first, second)
                }
            },
            Stmt::ForLoop(for_loop) => self.check_loop(for_loop, scope),
            Stmt::WithBlock(with) => {
                let Some(mut inner) = self.clone_scope_for_branch(scope) else { return Ok(()) };
                for (target, source) in &with.assignments {
                    assign_variables(target, self.eval(source, &inner)?, &mut inner);
                }
                self.check_block(&with.body, &mut inner)
            }
            Stmt::Set(set) => {
                assign_variables(&set.target, self.eval(&set.expr, scope)?, scope);
                Ok(())
            }
            Stmt::SetBlock(set) => {
                self.check_block(&set.body, scope)?;
                set.filter.iter().try_for_each(|filter| self.eval(filter, scope).map(drop))?;
                assign_variables(&set.target, AbstractValue::Unknown, scope);
                Ok(())
            }
            Stmt::AutoEscape(escape) => self.check_block(&escape.body, scope),
            Stmt::FilterBlock(filter) => {
                self.check_block(&filter.body, scope)?;
                self.eval(&filter.filter, scope).map(drop)
            }
            Stmt::Do(statement) => self.eval_call(&statement.call, scope).map(drop),
        }
    }

    fn check_loop(&self, for_loop: &ast::ForLoop<'a>, scope: &mut Scope<'a>) -> CheckResult {
        let items = self.eval_rejecting_undefined(&for_loop.iter, scope)?;
        if matches!((&items, &for_loop.target), (AbstractValue::StringMap, Expr::List(_) | Expr::Tuple(_))) {
            let remedy = "add the items filter, as in {% for key, value in name | items %}";
            return Err(error_at(&for_loop.iter, "a loop over a map yields only its keys", remedy));
        }
        let Some(mut inner) = self.clone_scope_for_branch(scope) else { return Ok(()) };
        assign_variables(&for_loop.target, items.item(), &mut inner);
        self.check_if_strict(&for_loop.filter_expr, &inner)?;
        inner.insert("loop", AbstractValue::Loop);
        let body = self.check_block(&for_loop.body, &mut inner);
        if matches!(items, AbstractValue::NonEmptyList) && for_loop.filter_expr.is_none() {
            return body;
        }
        let Some(mut other) = self.clone_scope_for_branch(scope) else {
            return self.join_branches(body, Ok(()));
        };
        let otherwise = self.check_block(&for_loop.else_body, &mut other);
        merge_scopes(scope, other);
        self.join_branches(body, otherwise)
    }

    /// Like [`Self::eval`], for positions where an undefined value is an error.
    fn eval_rejecting_undefined(
        &self,
        expression: &Expr<'a>,
        scope: &Scope<'a>,
    ) -> CheckResult<AbstractValue> {
        match self.eval(expression, scope)? {
            AbstractValue::Undefined => Err(self.undefined_error(expression)),
            inferred => Ok(inferred),
        }
    }

    /// Suggests a similar name if there is one, because it may be a loop's variable instead of a value.
    fn unknown_name_error(&self, expression: &Expr<'_>, name: &str, scope: &Scope<'a>) -> TemplateCheckError {
        let error = self.undefined_error(expression);
        let is_similar =
            |other: &str| name.len() <= MAX_SUGGESTED_NAME_BYTES && strsim::osa_distance(name, other) == 1;
        match scope.keys().find(|other| is_similar(other)) {
            Some(similar) => {
                TemplateCheckError { remedy: format!("use {similar}, or add it to values"), ..error }
            }
            None => error,
        }
    }

    fn undefined_error(&self, expression: &Expr<'_>) -> TemplateCheckError {
        match expression {
            Expr::Var(variable) => {
                let remedy = format!("add it to values, or use one of {}", self.input_names.join(", "));
                error_at(expression, format!("{} is undefined", variable.id), remedy)
            }
            _ => error_at(
                expression,
                "a string has no fields",
                "parse it as JSON first, as in (name | from_json).field",
            ),
        }
    }

    fn eval(&self, expression: &Expr<'a>, scope: &Scope<'a>) -> CheckResult<AbstractValue> {
        if !self.try_spend_work_budget(1) {
            return Ok(AbstractValue::Unknown);
        }
        let eval_all =
            |items: &[Expr<'a>]| items.iter().try_for_each(|item| self.eval(item, scope).map(drop));
        let list = |items: &[Expr<'a>]| {
            eval_all(items)
                .map(|()| if items.is_empty() { AbstractValue::Unknown } else { AbstractValue::NonEmptyList })
        };
        Ok(match expression {
            Expr::Var(variable) => match scope.get(variable.id) {
                _ if self.is_guarded(variable.id) => AbstractValue::Unknown,
                Some(value) => value.clone(),
                None if self.is_strict => {
                    return Err(self.unknown_name_error(expression, variable.id, scope));
                }
                None => AbstractValue::Undefined,
            },
            Expr::Const(constant) => AbstractValue::from_value(constant.value.clone()),
            Expr::List(items) => list(&items.items)?,
            Expr::Tuple(items) => list(&items.items)?,
            Expr::Map(map) => {
                eval_all(&map.keys).and(eval_all(&map.values)).map(|()| AbstractValue::Unknown)?
            }
            Expr::GetAttr(field) => match self.eval_rejecting_undefined(&field.expr, scope)? {
                AbstractValue::Loop if self.is_strict && !LOOP_FIELDS.contains(&field.name) => {
                    let remedy = format!("use one of {}", LOOP_FIELDS.join(", "));
                    return Err(error_at(expression, format!("loop.{} is undefined", field.name), remedy));
                }
                parent => infer_attribute_value(&parent),
            },
            Expr::GetItem(item) => {
                let parent = self.eval_rejecting_undefined(&item.expr, scope)?;
                match self.eval(&item.subscript_expr, scope)? {
                    AbstractValue::Constant(name) if name.as_str().is_some() => {
                        infer_attribute_value(&parent)
                    }
                    _ => parent.item(),
                }
            }
            Expr::Slice(slice) => {
                self.check_if_strict([&slice.start, &slice.stop, &slice.step].into_iter().flatten(), scope)?;
                self.eval_rejecting_undefined(&slice.expr, scope).map(|_| AbstractValue::Unknown)?
            }
            Expr::UnaryOp(operation) => {
                match (&operation.op, self.eval_rejecting_undefined(&operation.expr, scope)?) {
                    (UnaryOpKind::Not, AbstractValue::Constant(value)) => {
                        AbstractValue::Constant((!value.is_true()).into())
                    }
                    _ => AbstractValue::Unknown,
                }
            }
            Expr::BinOp(operation) => self.eval_binary_op(operation, scope)?,
            Expr::Compare(chain) => {
                self.check_if_strict(chain.ops.iter().map(|operand| &operand.expr), scope)?;
                self.eval_rejecting_undefined(&chain.expr, scope).map(|_| AbstractValue::Unknown)?
            }
            Expr::IfExpr(choice) => {
                self.eval_rejecting_undefined(&choice.test_expr, scope)?;
                let first = self.eval(&choice.true_expr, scope);
                let second = choice.false_expr.as_ref().map(|other| self.eval(other, scope));
                self.join_branches(first, second.unwrap_or(Ok(AbstractValue::Unknown)))
                    .map(|_| AbstractValue::Unknown)?
            }
            Expr::Filter(filter) => self.eval_filter(expression, filter, scope)?,
            Expr::Test(test) => self.check_test(expression, test, scope).map(|()| AbstractValue::Unknown)?,
            Expr::Call(call) => self.eval_call(call, scope)?,
        })
    }

    fn check_test(&self, expression: &Expr<'a>, test: &ast::Test<'a>, scope: &Scope<'a>) -> CheckResult {
        self.require_test(expression, test.name)?;
        match (test.name, &test.expr) {
            ("filter" | "test", Expr::Const(name)) => {
                self.guarded_names.borrow_mut().extend([name.value.to_string()])
            }
            (name, subject) if GUARD_TESTS.contains(&name) => self.guard(subject),
            _ => {}
        }
        self.eval(&test.expr, scope)?;
        self.eval_arguments(&test.args, scope).map(drop)
    }

    fn require_test(&self, expression: &Expr<'_>, name: &str) -> CheckResult {
        let is_known = is_test(&self.environment.empty_state(), name) || self.is_guarded(name);
        is_known.ok_or_else(|| error_at(expression, format!("test {name} is unknown"), "correct its name"))
    }

    fn require_filter(&self, expression: &Expr<'_>, name: &str) -> CheckResult {
        let is_known = is_filter(&self.environment.empty_state(), name) || self.is_guarded(name);
        is_known.ok_or_else(|| error_at(expression, format!("filter {name} is unknown"), "correct its name"))
    }

    /// Checks the name of the filter or test that `filter` applies to each item, as in `map('trim')`.
    fn check_item_operation(&self, filter: &ast::Filter<'a>) -> CheckResult {
        let position = usize::from(matches!(filter.name, "selectattr" | "rejectattr"));
        let Some(CallArg::Pos(argument @ Expr::Const(name))) = filter.args.get(position) else {
            return Ok(());
        };
        match (filter.name, name.value.as_str()) {
            ("map", Some(name)) => self.require_filter(argument, name),
            ("select" | "reject" | "selectattr" | "rejectattr", Some(name)) => {
                self.require_test(argument, name)
            }
            _ => Ok(()),
        }
    }

    fn eval_binary_op(&self, operation: &ast::BinOp<'a>, scope: &Scope<'a>) -> CheckResult<AbstractValue> {
        let left = self.eval_rejecting_undefined(&operation.left, scope)?;
        let source = match operation.op {
            // The right side may not be evaluated.
            BinOpKind::ScAnd | BinOpKind::ScOr => {
                return self.check_if_strict([&operation.right], scope).map(|()| AbstractValue::Unknown);
            }
            BinOpKind::Add => "a + b",
            BinOpKind::Sub => "a - b",
            BinOpKind::Div => "a / b",
            BinOpKind::FloorDiv => "a // b",
            BinOpKind::Mul => "a * b",
            _ => {
                self.eval_rejecting_undefined(&operation.right, scope)?;
                let is_concat = matches!(operation.op, BinOpKind::Concat);
                return Ok(if is_concat { AbstractValue::AnyString } else { AbstractValue::Unknown });
            }
        };
        let right = self.eval_rejecting_undefined(&operation.right, scope)?;
        // Substitute an empty string for an unknown string. Whether an operator accepts a string depends only
        // on its type, so any string reveals the same errors.
        let sample = |inferred: &AbstractValue| match inferred {
            AbstractValue::AnyString => Some(Value::from("")),
            _ => inferred.known_value(),
        };
        let (Some(a), Some(b)) = (sample(&left), sample(&right)) else { return Ok(AbstractValue::Unknown) };
        if !self.try_spend_const_eval_budget([&a, &b]) {
            return Ok(AbstractValue::Unknown);
        }
        let operands = Value::from(BTreeMap::from([("a".to_owned(), a), ("b".to_owned(), b)]));
        match self.environment.compile_expression(source).and_then(|probe| probe.eval(operands)) {
            Ok(value) if left.known_value().and(right.known_value()).is_some() => {
                Ok(AbstractValue::from_value(value))
            }
            Err(error) if error.kind() == ErrorKind::InvalidOperation => Err(error_at(
                &operation.left,
                describe_error(&error),
                "convert a string with int, or concatenate strings with ~",
            )),
            _ => Ok(AbstractValue::Unknown),
        }
    }

    fn eval_filter(
        &self,
        expression: &Expr<'a>,
        filter: &ast::Filter<'a>,
        scope: &Scope<'a>,
    ) -> CheckResult<AbstractValue> {
        let name = filter.name;
        if let ("default" | "d", Some(input)) = (name, &filter.expr) {
            self.guard(input);
        }
        let input =
            filter.expr.as_ref().map_or(Ok(AbstractValue::AnyString), |input| self.eval(input, scope))?;
        let mut state = self.environment.empty_state();
        self.require_filter(expression, name)?;
        if self.is_strict {
            self.check_item_operation(filter)?;
        }
        if let (Some(input), AbstractValue::Undefined) = (&filter.expr, &input)
            && FILTERS_ACCEPTING_UNDEFINED.contains(&name)
        {
            return Err(self.undefined_error(input));
        }
        let result = match (name, &input) {
            ("from_json" | "from_yaml", _) => AbstractValue::Json,
            ("items" | "dictsort", AbstractValue::StringMap) => AbstractValue::StringPairs,
            ("list" | "reverse" | "sort" | "unique", AbstractValue::StringPairs | AbstractValue::Strings) => {
                input.clone()
            }
            ("lines" | "split", _) if self.is_strict => AbstractValue::Strings,
            _ if STRING_FILTERS.contains(&name) => AbstractValue::AnyString,
            _ => AbstractValue::Unknown,
        };
        let Some(mut arguments) = self.eval_arguments(&filter.args, scope)? else { return Ok(result) };
        let is_exact = input.known_value().is_some();
        arguments.insert(0, input.known_value().unwrap_or_else(|| Value::from("")));
        if !self.try_spend_const_eval_budget(&arguments) {
            return Ok(AbstractValue::Unknown);
        }
        let Err(error) = state.apply_filter(name, &arguments) else { return Ok(result) };
        let is_certain = match error.kind() {
            ErrorKind::OutOfFuel => false,
            ErrorKind::UnknownFilter if self.is_guarded(name) => false,
            // The number of arguments that `format` needs depends on the format string, so this error is
            // certain only if all values are known.
            ErrorKind::MissingArgument | ErrorKind::TooManyArguments => is_exact || name != "format",
            _ => is_exact,
        };
        match (&filter.expr, input) {
            _ if !is_certain => Ok(result),
            (Some(input), AbstractValue::Undefined) => Err(self.undefined_error(input)),
            _ => Err(error_at(
                expression,
                format!("filter {name}: {}", describe_error(&error)),
                "correct its arguments",
            )),
        }
    }

    fn eval_call(&self, call: &ast::Call<'a>, scope: &Scope<'a>) -> CheckResult<AbstractValue> {
        let arguments = self.eval_arguments(&call.args, scope)?;
        match &call.expr {
            Expr::Var(function) => match (scope.get(function.id), arguments) {
                _ if self.is_guarded(function.id) => Ok(AbstractValue::Unknown),
                (None | Some(AbstractValue::AnyString), _) => Err(error_at(
                    &call.expr,
                    format!("function {} is unknown", function.id),
                    "correct its name",
                )),
                (Some(AbstractValue::RangeFunction), Some(arguments))
                    if self.try_spend_const_eval_budget(&arguments) =>
                {
                    let mut state = self.environment.empty_state();
                    let items =
                        state.lookup("range").and_then(|range| range.call(&mut state, &arguments).ok());
                    Ok(items.map_or(AbstractValue::Unknown, AbstractValue::from_value))
                }
                _ => Ok(AbstractValue::Unknown),
            },
            Expr::GetAttr(method) => {
                let may_exist = match self.eval_rejecting_undefined(&method.expr, scope)? {
                    AbstractValue::AnyString | AbstractValue::Constant(_) | AbstractValue::Json => false,
                    _ => !self.is_strict || LOOP_METHODS.contains(&method.name),
                };
                if may_exist {
                    return Ok(AbstractValue::Unknown);
                }
                let remedy = "use a filter, as in name | trim or name | from_json | items";
                Err(error_at(&call.expr, format!("method {} is unknown", method.name), remedy))
            }
            other => self.eval_rejecting_undefined(other, scope).map(|_| AbstractValue::Unknown),
        }
    }

    /// Checks the arguments of a call. Returns their values if all are statically known.
    fn eval_arguments(
        &self,
        arguments: &[CallArg<'a>],
        scope: &Scope<'a>,
    ) -> CheckResult<Option<Vec<Value>>> {
        let mut positional = Vec::new();
        let mut named = Vec::new();
        for argument in arguments {
            match argument {
                CallArg::Pos(value) => positional.push(self.eval(value, scope)?.known_value()),
                CallArg::Kwarg(name, value) => {
                    named.push(self.eval(value, scope)?.known_value().map(|value| (*name, value)))
                }
                CallArg::PosSplat(values) | CallArg::KwargSplat(values) => {
                    self.eval(values, scope)?;
                    positional.push(None);
                }
            }
        }
        if !named.is_empty() {
            positional.push(named.into_iter().collect::<Option<Kwargs>>().map(Value::from));
        }
        Ok(positional.into_iter().collect())
    }
}

fn infer_attribute_value(parent: &AbstractValue) -> AbstractValue {
    match parent {
        AbstractValue::AnyString | AbstractValue::Constant(_) => AbstractValue::Undefined,
        AbstractValue::Json => AbstractValue::Json,
        AbstractValue::StringMap => AbstractValue::AnyString,
        _ => AbstractValue::Unknown,
    }
}

fn assign_variables<'a>(target: &Expr<'a>, inferred: AbstractValue, scope: &mut Scope<'a>) {
    match target {
        Expr::Var(variable) => drop(scope.insert(variable.id, inferred)),
        Expr::List(list) => list.items.iter().for_each(|item| assign_variables(item, inferred.item(), scope)),
        Expr::Tuple(tuple) => {
            tuple.items.iter().for_each(|item| assign_variables(item, inferred.item(), scope))
        }
        _ => {}
    }
}

/// Merges the scopes of two branches, keeping only what is known after both.
fn merge_scopes<'a>(scope: &mut Scope<'a>, mut other: Scope<'a>) {
    for (name, inferred) in scope.iter_mut() {
        match (&*inferred, other.remove(name)) {
            (AbstractValue::AnyString, Some(AbstractValue::AnyString))
            | (AbstractValue::Json, Some(AbstractValue::Json))
            | (AbstractValue::StringMap, Some(AbstractValue::StringMap))
            | (AbstractValue::StringPairs, Some(AbstractValue::StringPairs))
            | (AbstractValue::Strings, Some(AbstractValue::Strings))
            | (AbstractValue::Loop, Some(AbstractValue::Loop))
            | (AbstractValue::RangeFunction, Some(AbstractValue::RangeFunction)) => {}
            _ => *inferred = AbstractValue::Unknown,
        }
    }
    scope.extend(other.into_keys().map(|name| (name, AbstractValue::Unknown)));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SAMPLES: [&str; 6] = ["", "1", "a b", "%s", "[1, 2]", r#"{"a": {"a": 1}, "items": 2}"#];

    fn check_template(text: &str, strings: &[&str], maps: &[&str]) -> Result<(), TemplateCheckError> {
        super::check_template(text, strings, maps, Strictness::Lenient)
    }

    /// Returns `true` if the template renders for any sample value. Undefined input to a lenient filter
    /// counts as a failure.
    fn can_render(text: &str) -> bool {
        let text = &text.replace("tojson", "string|tojson").replace("urlencode", "string|urlencode");
        let environment = build_environment(1 << 20).unwrap();
        SAMPLES.iter().any(|sample| {
            let context = Value::from(BTreeMap::from([("v".to_owned(), Value::from(*sample))]));
            environment.render_str(text, context).is_ok()
        })
    }

    #[test]
    fn rejects_templates_that_never_render() {
        for (text, expected) in [
            ("{{ v }", "unexpected"),
            ("{% for a in v %}", "unexpected end"),
            ("{{ .v }}", "unexpected"),
            ("{% include 'a' %}", "unknown statement"),
            ("{{ typo }}", "typo is undefined"),
            ("{{ typo | trim }}", "typo is undefined"),
            ("{{ typo | urlencode }}", "typo is undefined"),
            ("{{ typo | tojson }}", "typo is undefined"),
            ("{{ (typo | from_json).a }}", "typo is undefined"),
            ("{{ v ~ typo }}", "typo is undefined"),
            ("{% if typo %}{% endif %}", "typo is undefined"),
            ("{% for a in typo %}{% endfor %}", "typo is undefined"),
            ("{% for a in range(2) %}{{ typo }}{% endfor %}", "typo is undefined"),
            ("{% for a in v %}{% set b = a %}{% endfor %}{{ b }}", "b is undefined"),
            ("{% if v %}{{ typo }}{% else %}{{ typo }}{% endif %}", "typo is undefined"),
            ("{{ v.host }}", "a string has no fields"),
            ("{{ (v | trim)['host'] }}", "a string has no fields"),
            ("{{ v | b32decode }}", "filter b32decode is unknown"),
            ("{% filter nope %}{% endfilter %}", "filter nope is unknown"),
            ("{{ v is nope }}", "test nope is unknown"),
            ("{{ env('A') }}", "function env is unknown"),
            ("{{ v.strip() }}", "method strip is unknown"),
            ("{% for a, b in (v | from_json).items() %}{% endfor %}", "method items is unknown"),
            ("{{ v | replace('a') }}", "filter replace: missing argument"),
            ("{{ v | upper(1) }}", "filter upper: too many arguments"),
            ("{{ v + 1 }}", "+"),
            ("{{ 1 // 0 }}", "1 // 0"),
        ] {
            assert!(!can_render(text), "{text}");
            let error = check_template(&format!("a\n{text}"), &["v"], &[]).expect_err(text);
            assert!(error.line == 2 && error.cause.contains(expected), "{text}: {error:?}");
        }
    }

    #[test]
    fn accepts_templates_that_can_render() {
        for text in [
            "no values",
            "{{ (v | from_json).a.a }}",
            "{{ (v | from_json).a | tojson }}{{ (v | from_json).a | urlencode }}",
            "{{ v | int + 1 }}",
            "{{ v | format('a') }}",
            "{{ v[0] }}",
            "{{ other | default('a') }}",
            "{{ v.other | default('a') }}",
            "{% if other is defined %}{{ other }}{% endif %}",
            "{% if v == 'a' %}{{ typo | nope }}{% endif %}",
            "{% if v %}{% set a = 1 %}{% endif %}{{ a }}",
            "{% if v %}{% set v = v | from_json %}{% endif %}{{ v.a }}",
            "{% for a in v %}{{ typo }}{% endfor %}",
            "{% for a in [1] if not v %}{{ typo }}{% endfor %}",
            "{% for a, b in v | from_json | items %}{{ a }}{{ loop.cycle(1, 2) }}{% endfor %}",
            "{% set n = namespace(a=0) %}{% for a in v %}{% set n.a = 1 %}{% endfor %}{{ n.a }}",
            "{% with a = v %}{{ a }}{% endwith %}",
            "{{ v or typo }}",
            "{{ v if v else typo }}",
            "{% raw %}{{ typo }}{% endraw %}",
        ] {
            assert!(can_render(text), "{text}");
            assert_eq!(check_template(text, &["v"], &[]), Ok(()), "{text}");
        }
    }

    #[test]
    fn prefix_is_a_map() {
        let text = "{{ m.a }}{% for key, value in m | items %}{{ value }}{% endfor %}";
        assert_eq!(check_template(text, &[], &["m"]), Ok(()));
        assert!(check_template(text, &["m"], &[]).is_err());
    }

    #[test]
    fn limits_depth() {
        let chains = |count: usize| {
            [
                format!("{{{{ v{} }}}}", "~v".repeat(count)),
                format!("{{{{ {}1 }}}}", "-".repeat(count)),
                format!("{{{{ v{} }}}}", "|trim()".repeat(count / 2)),
                format!("{{% if v %}}{}{{% endif %}}", "{% elif v %}".repeat(count)),
            ]
        };
        for text in chains(MAX_DEPTH - 2) {
            assert_eq!(check_template(&text, &["v"], &[]), Ok(()));
            assert!(with_large_stack(|| can_render(&text)).unwrap());
        }
        for text in chains(30_000) {
            assert!(check_template(&text, &["v"], &[]).unwrap_err().cause.contains("nested"));
        }
        assert_eq!(check_template(&format!("{{{{ [{}] }}}}", "[-1], ".repeat(5000)), &[], &[]), Ok(()));
    }

    #[test]
    fn stops_at_work_budget() {
        let names: Vec<String> = (0..6000).map(|number| format!("a{number}")).collect();
        let wide = format!("{{% set {} = v %}}", names.join(","));
        let long = format!("{{% set a = '{}' %}}", "a".repeat(30_000));
        for costly in [
            format!("{wide}{{% if v %}}{}{{% endif %}}", "{% elif v %}".repeat(990)),
            format!("{wide}{}", "{% if v %}{% endif %}".repeat(10)),
            format!("{wide}{}", "{% for a in v %}{% endfor %}".repeat(10)),
            format!("{wide}{}", "{% with %}{% endwith %}".repeat(10)),
            format!("{long}{}", "{{ a | length }}".repeat(20)),
            "{{ 1 + 1 }}".repeat(2000),
        ] {
            assert_eq!(check_template(&format!("{costly}{{{{ typo }}}}"), &["v"], &[]), Ok(()));
            assert!(check_template(&format!("{{{{ typo }}}}{costly}"), &["v"], &[]).is_err());
            assert!(
                check_template(&format!("{costly}{{{{ v }}"), &["v"], &[]).is_err(),
                "syntax is always checked"
            );
        }
        let ordinary = "{% if v %}{{ v | trim | urlencode }}{% endif %}".repeat(300);
        assert!(check_template(&format!("{ordinary}{{{{ typo }}}}"), &["v"], &[]).is_err());
    }

    fn templates() -> impl Strategy<Value = String> {
        let one_of = |options: &'static str| prop::sample::select(options.split(';').collect::<Vec<_>>());
        let leaf =
            one_of("v;v;v;a;typo;0;2;'a';none;true;[];[1];range(2);(v|from_json)").prop_map(str::to_owned);
        let expression = leaf.prop_recursive(3, 6, 2, move |inner| {
            let suffix = one_of(
                ".a;['a'];[0];[1:];.a();|trim;|int;|default(1);|length;|first;|join(',');|tojson;|urlencode;\
                 |replace('a', 'b');|indent;|map('upper');|format(1);|items;|list;|round(1); is defined; is odd",
            );
            let operator = one_of("+;-;*;//;~;==;<;in;not in;and;or;if;if v else;< 1 <");
            prop_oneof![
                (inner.clone(), suffix).prop_map(|(a, suffix)| format!("({a}{suffix})")),
                (inner.clone(), operator, inner.clone()).prop_map(|(a, op, b)| format!("({a} {op} {b})")),
                inner.prop_map(|a| format!("(not {a})")),
            ]
        });
        let fill = |(form, value): (&str, String)| form.replace('E', &value);
        let simple =
            (one_of("{{ E }};{% set a = E %};{% set v = E %};{# E #}"), expression.clone()).prop_map(fill);
        simple.prop_recursive(2, 4, 2, move |inner| {
            let form = one_of(
                "@1@2;{% if E %}@1{% else %}@2{% endif %};{% if E %}@1{% endif %}@2;\
                 {% for a in E %}@1{% endfor %}@2;{% for b in E %}{% else %}@1{% endfor %}@2;\
                 {% with a = E %}@1{% endwith %}@2;{% set b %}@1{% endset %}@2;\
                 {% filter upper %}@1{% endfilter %}@2;{% autoescape true %}@1{% endautoescape %}@2",
            );
            ((form, expression.clone()).prop_map(fill), inner.clone(), inner)
                .prop_map(|(form, first, second)| form.replace("@1", &first).replace("@2", &second))
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        #[test]
        fn agrees_with_renderer(text in templates()) {
            if let Err(fault) = check_template(&text, &["v"], &[]) {
                prop_assert!(!can_render(&text), "{fault:?}");
            }
        }
    }
}
