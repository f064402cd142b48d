// Lets Socket.IO broadcast across replicas, in order: new Server({ adapter: await createAdapter(new Client()) })

import { deserialize, serialize } from "node:v8";
import { ClusterAdapterWithHeartbeat } from "socket.io-adapter";

export async function createAdapter(client, topic = "socket.io") {
  const adapters = new Map();
  const subscription = await client.subscribe(topic);
  const publisher = client.publisher(topic);
  // Only JSON is packed, and Socket.IO's events may have buffers.
  const publish = async (message) => publisher.publish(serialize(message).toString("base64"));
  (async () => {
    for await (const event of subscription) {
      // Your clients have missed broadcasts. Socket.IO reconnects them, so that they can load their state again.
      if (event.type === "gap") adapters.forEach(({ nsp }) => nsp.sockets.forEach((socket) => socket.conn.close()));
      const message = event.type === "message" && deserialize(Buffer.from(event.data, "base64"));
      if (message) adapters.get(message.nsp)?.onMessage(message);
    }
  })();
  return class extends ClusterAdapterWithHeartbeat {
    constructor(namespace) {
      super(namespace, {});
      adapters.set(namespace.name, this);
    }
    doPublish = publish;
    doPublishResponse = (_, response) => publish(response);
  };
}
