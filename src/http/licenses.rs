//! GET /licenses: lists the libraries in this program, with the texts of their licenses.

use super::api::{About, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::response;

pub(crate) const ROUTE: Route = Route {
    path: "/licenses",
    matches: |path, _| path == "/licenses",
    endpoint: Endpoint::Status,
    methods: &[Method::GET],
    permissions: &[Permission::Status],
    counter: None,
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Shows the licenses of all libraries in this program",
        parameters: "",
        body: Content::Nothing,
        response: Content::Text,
    }),
};

pub(crate) async fn handle(_: Call) -> Result<Response, Failure> {
    const CONSOLE: &str = include_str!("../console/dist/licenses.txt");
    let text = [include_str!("licenses.txt"), "\n──── In the console\n\n", CONSOLE].concat();
    Ok(response::ok(response::TEXT, text))
}
