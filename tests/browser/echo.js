// Echoes a host's binary messages with the built-in WebSocket client of Chromium or Node. It prints the
// challenge's nonce and reads the hello from stdin. The tests in `front: compression` run it.
import assert from 'node:assert/strict';
import { text } from 'node:stream/consumers';

const [client, url] = process.argv.slice(2);

function helloFor(nonce) {
  console.log(nonce);
  return text(process.stdin);
}

function echo(url) {
  const socket = new WebSocket(url);
  socket.binaryType = 'arraybuffer';
  socket.onmessage = async ({ data }) => {
    if (typeof data !== 'string') return socket.send(data);
    const { type, nonce } = JSON.parse(data);
    if (type === 'challenge') socket.send(await helloFor(nonce));
  };
  return new Promise((resolve) => (socket.onclose = ({ code }) => resolve(code)));
}

if (client === 'node') {
  assert.equal(await echo(url), 1000);
} else {
  const { browser, page } = await import('./chromium.js');
  try {
    await page.exposeFunction('helloFor', helloFor);
    assert.equal(await page.evaluate(echo, url), 1000);
  } finally {
    await browser.close();
  }
}
