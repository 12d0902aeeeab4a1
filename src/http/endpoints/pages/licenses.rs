//! GET /licenses: lists the libraries in this program, with the texts of their licenses.

use crate::api::{Call, Failure, Params, Response};
use crate::requests::params::AnyNode;
use crate::responses::response;

pub(crate) async fn handle(_: Call, _: Params<AnyNode>) -> Result<Response, Failure> {
    const CONSOLE: &str = include_str!("../../../console/dist/licenses.txt");
    let text = [include_str!("licenses.txt"), "\n──── In the console\n\n", CONSOLE].concat();
    Ok(response::ok(response::TEXT, text))
}
