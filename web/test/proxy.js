// A reverse proxy that serves a gateway below /weir/, and nothing else.
import { once } from "node:events";
import { createServer, request } from "node:http";
import { connect } from "node:net";
import { pipeline } from "node:stream";

const PREFIX = "/weir";

export async function startProxy(ui) {
  const { hostname, port } = new URL(ui);
  const proxy = { passesSockets: true, strays: [] };
  const pathOf = ({ url }) => (url.startsWith(`${PREFIX}/`) ? url.slice(PREFIX.length) : void proxy.strays.push(url));
  const server = createServer((asked, answer) => {
    const path = pathOf(asked);
    if (!path) return answer.writeHead(404).end();
    const passed = request({ hostname, port, path, method: asked.method, headers: asked.headers, agent: false }, (got) => {
      // The browser may have left the page meanwhile, and `pipeline` throws on a closed stream.
      if (answer.destroyed) return got.destroy();
      pipeline(got, answer.writeHead(got.statusCode, got.headers), () => {});
    });
    asked.pipe(passed.on("error", () => answer.destroy()));
  });
  server.on("upgrade", (asked, socket) => {
    const path = pathOf(asked);
    if (!path || !proxy.passesSockets) return socket.destroy();
    const gateway = connect(port, hostname);
    gateway.write([`GET ${path} HTTP/1.1`, ...Object.entries(asked.headers).map((pair) => pair.join(": ")), "\r\n"].join("\r\n"));
    pipeline(socket, gateway, socket, () => {});
  });
  await once(server.unref().listen(0, "127.0.0.1"), "listening");
  return Object.assign(proxy, { ui: `http://127.0.0.1:${server.address().port}${PREFIX}` });
}
