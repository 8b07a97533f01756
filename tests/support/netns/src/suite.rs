//! Lists and runs the cases of a test binary.

use std::fmt::Display;

use libtest_mimic::{Arguments, Completion, Trial};

use crate::tools::trial;

/// Name or path of a case, and its function.
pub type Case<Outcome = ()> = (&'static str, fn() -> Outcome);

/// Defines the `CASES` of a module, each with the path of its function. The crate's root must have a `Case`.
#[macro_export]
#[expect(
    clippy::crate_in_macro_def,
    reason = "each binary chooses how its cases fail"
)]
macro_rules! cases {
    ($($case:path),* $(,)?) => {
        pub(crate) const CASES: &[crate::Case] = &[
            $((concat!(module_path!(), "::", stringify!($case)), $case)),*
        ];
    };
}

/// Cases that fail by panicking, named without their modules.
#[must_use]
pub struct Suite {
    arguments: Arguments,
    trials: Vec<Trial>,
}

impl Suite {
    /// Parses the command line and [isolates](crate::isolate) the process.
    pub fn isolated() -> Self {
        let arguments = crate::arguments(4);
        crate::isolate();
        Self {
            arguments,
            trials: Vec::new(),
        }
    }

    /// Adds cases that run on every machine.
    pub fn with(self, cases: &[&[Case]]) -> Self {
        self.unless(None::<&str>, cases)
    }

    /// Adds cases that are ignored if there is an obstacle, except with `--include-ignored`.
    pub fn unless(mut self, obstacle: Option<impl Display>, cases: &[&[Case]]) -> Self {
        let obstacle = obstacle.filter(|_| !self.arguments.include_ignored);
        for (path, case) in cases.concat() {
            let name = path.rsplit_once("::").map_or(path, |(_, name)| name);
            self.trials
                .push(match obstacle.as_ref().map(ToString::to_string) {
                    Some(why) => Trial::ignorable_test(name, || Ok(Completion::ignored_with(why))),
                    None => trial(name, case),
                });
        }
        self
    }

    /// Runs the selected cases and exits.
    pub fn run(self) -> ! {
        libtest_mimic::run(&self.arguments, self.trials).exit()
    }
}
