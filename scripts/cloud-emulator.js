// Runs an emulator of Google Cloud Storage or of Azure Blob Storage on loopback, in memory, with the bucket `weir`.
// It prints `ready` when it answers, and ends when its standard input does.
//
//   node scripts/cloud-emulator.js gcs "$(scripts/services install gcs)" PORT INNER_PORT
//   node scripts/cloud-emulator.js azure "$(scripts/services install azure)" PORT
//
// The account of Azure is `weir`, and its key `weir-secret` in Base64.
'use strict';
const { spawn } = require('child_process');
const crypto = require('crypto');
const http = require('http');

const [cloud, program, port, innerPort] = process.argv.slice(2);
const HOST = '127.0.0.1';
const NAME = 'weir';
const KEY = Buffer.from('weir-secret');

function run(command, args, env) {
  const child = spawn(command, args, { env: { ...process.env, ...env }, stdio: ['ignore', 'ignore', 'inherit'] });
  child.on('exit', () => process.exit(1));
  process.on('exit', () => child.kill('SIGKILL'));
}

async function whole(stream) {
  const chunks = [];
  for await (const chunk of stream) chunks.push(chunk);
  return Buffer.concat(chunks);
}

function send(options, body) {
  return new Promise((resolve, reject) => {
    http.request({ host: HOST, ...options }, resolve).on('error', reject).end(body);
  });
}

// Repeats a request until the server listens.
async function prepare(options, body) {
  for (;;) {
    const answer = await send(options, body).catch(() => null);
    if (answer && answer.statusCode >= 300) throw new Error(`no bucket: ${await whole(answer)}`);
    if (answer) return answer.resume();
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}

async function azure() {
  const options = ['--blobHost', HOST, '--blobPort', port, '--inMemoryPersistence', '--silent', '--skipApiVersionCheck'];
  const accounts = { AZURITE_ACCOUNTS: `${NAME}:${KEY.toString('base64')}` };
  run(process.execPath, [`${program}/dist/src/blob/main.js`, ...options, '--disableTelemetry'], accounts);
  const headers = { 'x-ms-date': new Date().toUTCString(), 'x-ms-version': '2023-11-03' };
  const lines = Object.entries(headers).map(([name, value]) => `${name}:${value}\n`).join('');
  const signed = `PUT${'\n'.repeat(12)}${lines}/${NAME}/${NAME}/${NAME}\nrestype:container`;
  headers.authorization = `SharedKey ${NAME}:${crypto.createHmac('sha256', KEY).update(signed).digest('base64')}`;
  await prepare({ port, method: 'PUT', path: `/${NAME}/${NAME}?restype=container`, headers });
}

// fake-gcs-server reads, lists and deletes through Google's XML API, but writes only through its JSON API. So this
// turns a PUT into that. It has no multipart uploads.
async function put(request, body, response) {
  const [, bucket, name] = request.url.split('/');
  const generation = request.headers['x-goog-if-generation-match'];
  const condition = generation === undefined ? '' : `&ifGenerationMatch=${generation}`;
  const boundary = crypto.randomUUID();
  const head = (type) => `--${boundary}\r\nContent-Type: ${type}\r\n\r\n`;
  const metadata = JSON.stringify({ name: decodeURIComponent(name) });
  const before = `${head('application/json')}${metadata}\r\n${head('application/octet-stream')}`;
  const answer = await send(
    {
      port: innerPort,
      method: 'POST',
      path: `/upload/storage/v1/b/${bucket}/o?uploadType=multipart${condition}`,
      headers: { 'content-type': `multipart/related; boundary=${boundary}` },
    },
    Buffer.concat([Buffer.from(before), body, Buffer.from(`\r\n--${boundary}--\r\n`)]),
  );
  const text = await whole(answer);
  if (answer.statusCode !== 200) return response.writeHead(answer.statusCode).end(text);
  response.writeHead(200, { etag: `"${JSON.parse(text).etag}"` }).end();
}

// It cannot move objects either. Moves take turns, so that each object is moved once.
let lastMove = Promise.resolve();
function move([, bucket, from, to], response) {
  const source = `/storage/v1/b/${bucket}/o/${from}`;
  const copyAndDelete = async () => {
    const answer = await send({ port: innerPort, method: 'POST', path: `${source}/rewriteTo/b/${bucket}/o/${to}` });
    const text = await whole(answer);
    if (answer.statusCode === 200) await whole(await send({ port: innerPort, method: 'DELETE', path: source }));
    response.writeHead(answer.statusCode).end(text);
  };
  lastMove = lastMove.then(copyAndDelete).catch(() => response.destroy());
}

async function gcs() {
  const options = ['-scheme', 'http', '-host', HOST, '-port', innerPort, '-backend', 'memory', '-log-level', 'error'];
  run(program, [...options, '-public-host', `${HOST}:${port}`, '-external-url', `http://${HOST}:${port}`]);
  const headers = { 'content-type': 'application/json' };
  await prepare({ port: innerPort, method: 'POST', path: '/storage/v1/b', headers }, JSON.stringify({ name: NAME }));
  const forward = async (request, response) => {
    const body = await whole(request);
    if (request.method === 'PUT' && !request.url.includes('?')) return put(request, body, response);
    const moved = /^\/storage\/v1\/b\/([^/]+)\/o\/([^/]+)\/moveTo\/o\/([^/]+)$/.exec(request.url);
    if (moved && request.method === 'POST') {
      return request.headers['content-length'] ? move(moved, response) : response.writeHead(411).end();
    }
    const answer = await send({ port: innerPort, method: request.method, path: request.url, headers: request.headers }, body);
    answer.pipe(response.writeHead(answer.statusCode, answer.headers));
  };
  const server = http.createServer((request, response) => forward(request, response).catch(() => response.destroy()));
  await new Promise((resolve) => server.listen(Number(port), HOST, resolve));
}

process.stdin.on('end', () => process.exit(0)).resume();
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(0));
({ azure, gcs })[cloud]().then(() => console.log('ready'));
