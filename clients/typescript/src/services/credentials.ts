import type { Connection } from "../rpc/connection.js";

const MASK = "***";
/** A shorter credential, such as the last line of a key, would also mask ordinary words. */
const LENGTH_MIN = 8;
const TOKEN = /\bct_[\w.-]{1,200}_[0-9a-f]{32,}/g;
/** A word that only starts like a JWT matches too. Otherwise, each "eyJ" in it would start another search to its end. */
const JWT = /eyJ[\w-]+(\.[\w-]+\.[\w-]+)?/g;
/** A password can contain "@", so it ends at the last one before the path. */
const URL_PASSWORD = /(:\/\/[^\s:/"]*:)[^\s/"]+(?=@)/g;
const QUERY_PASSWORD = /([?&]password=)[^\s&"']+/g;

/**
 * Replace the credentials in the text of an error, which every reader of its job or task can see: those of this
 * process, and all that looks like an access token, a JWT or the password of a URL.
 */
export function masked(text: string, { lastToken = "", platform }: Connection): string {
  const credentials = [lastToken, ...(platform.credentials?.() ?? [])]
    .flatMap((each) => each.split(/[,\n]/))
    .map((part) => part.trim())
    .filter((part) => part.length >= LENGTH_MIN);
  // One can be a part of another.
  for (const each of credentials.sort((a, b) => b.length - a.length)) text = text.replaceAll(each, MASK);
  return text
    .replace(TOKEN, MASK)
    .replace(JWT, (word, rest?: string) => (rest ? MASK : word))
    .replace(URL_PASSWORD, `$1${MASK}`)
    .replace(QUERY_PASSWORD, `$1${MASK}`);
}
