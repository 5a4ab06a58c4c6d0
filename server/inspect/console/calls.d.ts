// The request and the response of each path. `cargo xtask ci scripts` generates api-types.d.ts from
// docs/openapi.json.

import type { paths } from "./api-types.js";

type Json<Message> = Message extends { content: { "application/json": infer Body } } ? Body : never;

export type Request<Path extends keyof paths> = Json<paths[Path]["post"]["requestBody"]>;
export type Response<Path extends keyof paths> = Json<paths[Path]["post"]["responses"][200]>;
