// Writes a key for each line of its input, and prints `ok` or the error.
//
// Usage: put.js HOST:PORT...

const { createInterface } = require("node:readline");
const { Etcd3 } = require("etcd3");

const client = new Etcd3({
  hosts: process.argv.slice(2),
  defaultCallOptions: () => ({ deadline: Date.now() + 5000 }),
});
createInterface({ input: process.stdin }).on("line", () =>
  client.put("node").value("value").then(
    () => console.log("ok"),
    (error) => console.log(String(error).replaceAll("\n", " ")),
  ),
);
