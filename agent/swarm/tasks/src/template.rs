//! The part of Go's templates that stacks use: fields, texts, a few functions, and `if`.
//!
//! Errors name a line and never quote the template, which may be a secret.

use std::collections::BTreeMap;

use weft_model::Labels;

/// Largest expansion.
const OUTPUT_BYTES: usize = 4 << 20;
/// Deepest parentheses.
const DEPTH: usize = 16;

const FIELDS: &str = "unknown field; use .Service.ID, .Service.Name, .Service.Labels.KEY, .Node.ID, \
    .Node.Hostname, .Node.Platform.OS, .Node.Platform.Architecture, .Task.ID, .Task.Name or .Task.Slot";
const FUNCTIONS: &str = "unsupported expression; use fields, texts in quotes, if, else, end and the \
    functions index, join, eq, ne, not, and, or; in secrets and configs also env, secret and config";
const TOO_LARGE: &str = "it expands to more than 4 MiB";

/// The values that templates can read.
#[derive(Clone, Default)]
#[expect(missing_docs, reason = "named like the templates' fields")]
pub struct Context {
    pub service_id: String,
    pub service_name: String,
    pub service_labels: Labels,
    pub node_id: String,
    pub node_hostname: String,
    pub node_architecture: String,
    pub task_id: String,
    pub task_name: String,
    pub task_slot: String,
    pub files: FileAccess,
}

/// Results of the functions `env`, `secret` and `config`.
#[derive(Clone, Default)]
pub enum FileAccess {
    /// Specs cannot use them.
    #[default]
    Denied,
    /// All are empty, to check a file before any task uses it.
    Blank,
    /// By function and argument.
    Values(BTreeMap<(String, String), String>),
}

#[derive(Clone, PartialEq)]
enum Operand {
    Text(String),
    Flag(bool),
    Labels,
}

type Parsed<T> = Result<T, &'static str>;

/// An open `if`.
struct Branch {
    is_active: bool,
    /// Whether later branches are skipped.
    is_decided: bool,
}

struct Expansion<'a> {
    context: &'a Context,
    rest: &'a str,
    branches: Vec<Branch>,
    /// Bytes that operands may still take.
    room: usize,
}

impl Context {
    /// Expands a template.
    pub fn expand(&self, template: &str) -> Result<String, String> {
        let mut expansion = Expansion {
            context: self,
            rest: template,
            branches: Vec::new(),
            room: OUTPUT_BYTES,
        };
        expansion.run().map_err(|why| {
            let read = &template[..template.len() - expansion.rest.len()];
            format!(
                "invalid template in line {}: {why}",
                read.split('\n').count()
            )
        })
    }

    fn field(&self, path: &str) -> Parsed<Operand> {
        let text = match path {
            ".Service.ID" => &self.service_id,
            ".Service.Name" => &self.service_name,
            ".Service.Labels" => return Ok(Operand::Labels),
            ".Node.ID" => &self.node_id,
            ".Node.Hostname" => &self.node_hostname,
            ".Node.Platform.OS" => "linux",
            ".Node.Platform.Architecture" => &self.node_architecture,
            ".Task.ID" => &self.task_id,
            ".Task.Name" => &self.task_name,
            ".Task.Slot" => &self.task_slot,
            _ => return Ok(self.label(path.strip_prefix(".Service.Labels.").ok_or(FIELDS)?)),
        };
        Ok(Operand::Text(text.to_owned()))
    }

    fn label(&self, key: &str) -> Operand {
        Operand::Text(self.service_labels.get(key).cloned().unwrap_or_default())
    }
}

impl<'a> Expansion<'a> {
    fn run(&mut self) -> Parsed<String> {
        let mut output = String::new();
        while let Some((mut text, action)) = self.rest.split_once("{{") {
            self.rest = action;
            if self.take("-") {
                text = text.trim_end();
            }
            if self.is_active() {
                output.push_str(text);
            }
            // Actions in a skipped branch are parsed too, because one of them ends it.
            if let Some(value) = self.action()?
                && self.is_active()
            {
                output.push_str(&self.text(&value)?);
            }
            if self.take("-}}") {
                self.rest = self.rest.trim_start();
            } else if !self.take("}}") {
                return Err(if self.rest.is_empty() {
                    "}} is missing"
                } else {
                    FUNCTIONS
                });
            }
        }
        self.branches
            .is_empty()
            .then(|| output + self.rest)
            .ok_or("{{end}} is missing")
    }

    fn is_active(&self) -> bool {
        self.branches.last().is_none_or(|branch| branch.is_active)
    }

    /// Skips spaces, and then `token` if it follows.
    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest
            .strip_prefix(token)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn word(&mut self) -> &'a str {
        let text = self.rest.trim_start();
        self.rest =
            text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "._".contains(c));
        &text[..text.len() - self.rest.len()]
    }

    fn until(&mut self, end: &str) -> Parsed<&'a str> {
        let (text, rest) = self
            .rest
            .split_once(end)
            .ok_or("a text or comment does not end")?;
        self.rest = rest;
        Ok(text)
    }

    /// Returns the value to print, if any.
    fn action(&mut self) -> Parsed<Option<Operand>> {
        if self.take("/*") {
            return self.until("*/").map(|_| None);
        }
        let start = self.rest;
        let (is_decided, has_condition) = match self.word() {
            "if" => (!self.is_active(), true),
            "else" => (
                self.branches.pop().ok_or("else needs an if")?.is_decided,
                self.take("if "),
            ),
            "end" => return self.branches.pop().map(|_| None).ok_or("end needs an if"),
            _ => {
                self.rest = start;
                return self.expression(0).map(Some);
            }
        };
        let holds = !has_condition || self.expression(0).map(|value| self.is_true(&value))?;
        self.branches.push(Branch {
            is_active: holds && !is_decided,
            is_decided: holds || is_decided,
        });
        Ok(None)
    }

    fn expression(&mut self, depth: usize) -> Parsed<Operand> {
        if let Some(operand) = self.operand(depth)? {
            return Ok(operand);
        }
        let (function, mut arguments) = (self.word(), Vec::new());
        while let Some(argument) = self.operand(depth)? {
            arguments.push(argument);
        }
        self.call(function, &arguments)
    }

    fn operand(&mut self, depth: usize) -> Parsed<Option<Operand>> {
        let operand = if depth < DEPTH && self.take("(") {
            let inner = self.expression(depth + 1)?;
            self.take(")").then_some(inner).ok_or(") is missing")?
        } else if self.take("`") {
            Operand::Text(self.until("`")?.to_owned())
        } else if self.rest.starts_with('"') {
            let mut texts = serde_json::Deserializer::from_str(self.rest).into_iter();
            let text = texts
                .next()
                .and_then(Result::ok)
                .ok_or("a text does not end, or has an unknown escape")?;
            self.rest = &self.rest[texts.byte_offset()..];
            Operand::Text(text)
        } else if self.rest.starts_with('.') {
            self.context.field(self.word())?
        } else {
            return Ok(None);
        };
        if let Operand::Text(text) = &operand {
            self.spend(text.len())?;
        }
        Ok(Some(operand))
    }

    fn spend(&mut self, bytes: usize) -> Parsed<()> {
        self.room = self.room.checked_sub(bytes).ok_or(TOO_LARGE)?;
        Ok(())
    }

    fn call(&mut self, function: &str, arguments: &[Operand]) -> Parsed<Operand> {
        Ok(match (function, arguments) {
            ("index", [Operand::Labels, Operand::Text(key)]) => self.context.label(key),
            ("eq", [first, others @ ..]) => Operand::Flag(others.contains(first)),
            ("ne", [one, other]) => Operand::Flag(one != other),
            ("not", [one]) => Operand::Flag(!self.is_true(one)),
            ("and" | "or", [.., last]) => {
                let decides = |one: &&Operand| self.is_true(one) == (function == "or");
                arguments.iter().find(decides).unwrap_or(last).clone()
            }
            ("join", [Operand::Text(separator), parts @ ..]) => {
                self.spend(separator.len().saturating_mul(parts.len()))?;
                let parts: Parsed<Vec<_>> = parts.iter().map(|part| self.text(part)).collect();
                Operand::Text(parts?.join(separator))
            }
            ("env" | "secret" | "config", [Operand::Text(name)]) => {
                Operand::Text(self.read(function, name)?)
            }
            _ => return Err(FUNCTIONS),
        })
    }

    fn read(&self, function: &str, name: &str) -> Parsed<String> {
        match &self.context.files {
            FileAccess::Denied => Err(FUNCTIONS),
            FileAccess::Values(values) if self.is_active() => {
                let value = values.get(&(function.to_owned(), name.to_owned())).cloned();
                value
                    .or((function == "env").then(String::new))
                    .ok_or("the service has no secret or config with this target")
            }
            _ => Ok(String::new()),
        }
    }

    fn is_true(&self, operand: &Operand) -> bool {
        match operand {
            Operand::Text(text) => !text.is_empty(),
            Operand::Flag(flag) => *flag,
            Operand::Labels => !self.context.service_labels.is_empty(),
        }
    }

    fn text(&mut self, operand: &Operand) -> Parsed<String> {
        let text = match operand {
            Operand::Text(text) => text.clone(),
            Operand::Flag(flag) => flag.to_string(),
            Operand::Labels => {
                let pairs = self
                    .context
                    .service_labels
                    .iter()
                    .map(|(key, value)| format!("{key}:{value}"));
                format!("map[{}]", pairs.collect::<Vec<_>>().join(" "))
            }
        };
        self.spend(text.len()).map(|()| text)
    }
}
