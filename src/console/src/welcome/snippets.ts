/** A first program for each language. Each uses the HTTP API, so that it also works below the path of a proxy. */

/** Returns the programs by their languages. `api` is the address of the node, without a slash at its end. */
export function snippets(api: string): Record<string, string> {
  const url = JSON.stringify(`${api}/db/request`);
  return {
    Python: `import json, urllib.request

sql = [["SELECT 'Hello, ' || ?", "world"]]
request = urllib.request.Request(${url},
    json.dumps(sql).encode(), {"Content-Type": "application/json"})
print(json.load(urllib.request.urlopen(request))["results"])`,
    JavaScript: `const response = await fetch(${url}, {
  method: "POST",
  headers: { "Content-Type": "application/json" },
  body: JSON.stringify([["SELECT 'Hello, ' || ?", "world"]]),
});
console.log((await response.json()).results[0].values);`,
    Go: `package main

import ("io"; "log"; "net/http"; "os"; "strings")

func main() {
\tsql := strings.NewReader(\`[["SELECT 'Hello, ' || ?", "world"]]\`)
\tresponse, err := http.Post(${url}, "application/json", sql)
\tif err != nil {
\t\tlog.Fatal(err)
\t}
\tio.Copy(os.Stdout, response.Body)
}`,
    Java: `import java.net.URI;
import java.net.http.*;

class Hello {
  public static void main(String[] arguments) throws Exception {
    var sql = "[[\\"SELECT 'Hello, ' || ?\\", \\"world\\"]]";
    var request = HttpRequest.newBuilder(URI.create(${url}))
      .header("Content-Type", "application/json")
      .POST(HttpRequest.BodyPublishers.ofString(sql)).build();
    var client = HttpClient.newHttpClient();
    System.out.println(client.send(request, HttpResponse.BodyHandlers.ofString()).body());
  }
}`,
    Rust: `// cargo add ureq
fn main() -> Result<(), ureq::Error> {
    let mut response = ureq::post(${url})
        .content_type("application/json")
        .send(r#"[["SELECT 'Hello, ' || ?", "world"]]"#)?;
    println!("{}", response.body_mut().read_to_string()?);
    Ok(())
}`,
  };
}
