//! Documents the error response that all operations share.

use utoipa::ToSchema;
use utoipa::openapi::{Content, OpenApi, Ref, ResponseBuilder};

use crate::types::ApiError;

/// Gives each operation [`ApiError`] as its default response.
pub(super) fn add(document: &mut OpenApi) {
    let body = Content::new(Some(Ref::from_schema_name(ApiError::name())));
    let refused = ResponseBuilder::new()
        .description("refused")
        .content("application/json", body)
        .build();
    for path in document.paths.paths.values_mut() {
        let operations = [
            &mut path.get,
            &mut path.post,
            &mut path.put,
            &mut path.patch,
            &mut path.delete,
        ];
        for operation in operations.into_iter().flatten() {
            let responses = &mut operation.responses.responses;
            responses.insert("default".to_owned(), refused.clone().into());
        }
    }
}
