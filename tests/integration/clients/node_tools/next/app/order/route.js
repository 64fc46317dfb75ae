import { Client } from "@coterie/client";

export const dynamic = "force-dynamic";

const client = new Client();

export async function GET() {
  const lock = await client.lock("next", { waitMs: 0 });
  try {
    return Response.json(await client.put("next", { token: lock.token }));
  } finally {
    await lock.release();
  }
}
