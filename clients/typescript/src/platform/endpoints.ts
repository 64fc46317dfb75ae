/** Return the base URLs for addresses or URLs. With `secure`, `host:port` means HTTPS, and HTTP is rejected. */
export function parseEndpoints(endpoints: string | readonly string[], secure: boolean): string[] {
  const words = [endpoints]
    .flat()
    .join(",")
    .match(/[^\s,]+/g);
  if (!words) throw new TypeError("no endpoints; expected host:port such as 127.0.0.1:7101");
  const urls = words.map((word) => {
    const text = word.includes("://") ? word : `${secure ? "https" : "http"}://${word}`;
    if (!/^https?:\/\/[^/?#@]+\/?$/.test(text)) {
      throw new TypeError(`invalid endpoint "${word}"; expected host:port such as 127.0.0.1:7101`);
    }
    if (secure && text.startsWith("http:")) {
      throw new TypeError(`endpoint "${word}" is not encrypted, but tls is set; use https://`);
    }
    return new URL(text).origin;
  });
  return [...new Set(urls)];
}

/** Return the endpoints in a random order, so that clients spread over the nodes, also after a failure. */
export function shuffled(urls: readonly string[]): string[] {
  const order: string[] = [];
  for (const url of urls) order.splice(Math.floor(Math.random() * (order.length + 1)), 0, url);
  return order;
}

/** Return the endpoint for one of several addresses of a name, as messages show it. Any other endpoint is a base URL. */
export function atAddress(url: string, address: string): string {
  return `${url} (${address})`;
}

export function urlOf(endpoint: string): string {
  return endpoint.split(" (")[0]!;
}

export function addressOf(endpoint: string): string | undefined {
  return endpoint.split(" (")[1]?.slice(0, -1);
}
