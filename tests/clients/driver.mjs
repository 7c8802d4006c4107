// What a driver on Node has in common with the others, as `driver.py` in Python: the arguments are the folder
// of the modules and the broker's address, commands and answers are lines of JSON.

import { createRequire } from "node:module";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const [modules, address] = process.argv.slice(2);
export const broker = address;

const { CERTIFY_MECHANISM: mechanism, CERTIFY_USER: username, CERTIFY_PASSWORD: password } = process.env;
/** The SASL login that the suite gives this driver, if any. */
export const sasl = mechanism && { mechanism, username, password };

/** A module from the folder that the drivers are given. */
export async function load(name) {
  const file = createRequire(join(modules, "any")).resolve(name);
  const found = await import(pathToFileURL(file));
  return found.default ?? found;
}

/** The library can't do that. */
export class Unsupported extends Error {}

/** Bytes as the suite compares them: long ones by length, so that answers stay short. */
export function text(value) {
  if (value === null || value === undefined) return null;
  return value.length < 1000 ? value.toString() : { fill: value.length };
}

/** A value of a command: text, none, or {"fill": n} for n bytes. */
export function filled(value) {
  if (value === null || value === undefined) return null;
  return typeof value === "string" ? Buffer.from(value) : Buffer.alloc(value.fill, "x");
}

/** Records that came, until the suite asks for them. */
export class Inbox {
  records = [];

  async take(count, seconds = 240) {
    const end = Date.now() + seconds * 1000;
    while (this.records.length < count && Date.now() < end) await sleep(20);
    return this.records.splice(0, count);
  }
}

/** Answers commands with the methods of `client` until there are no more. */
export async function serve(client) {
  for await (const line of createInterface({ input: process.stdin })) {
    const { do: name, ...command } = JSON.parse(line);
    let answer;
    try {
      if (!client[name]) throw new Unsupported("it has no call for that");
      answer = { ok: (await client[name](command)) ?? null };
    } catch (error) {
      console.error(error);
      answer = error instanceof Unsupported ? { unsupported: error.message } : { error: String(error) };
    }
    process.stdout.write(JSON.stringify(answer) + "\n");
  }
  process.exit();
}
