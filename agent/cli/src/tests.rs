#[path = "../../api/src/server/fake.rs"]
mod fake;
mod output;
mod parse;
mod reference;
