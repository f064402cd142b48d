// Connects to each replica, asks all of them for bursts at once, and prints what each client has got of each burst.

import { once } from "node:events";
import { io } from "socket.io-client";

const [rounds, count, ...ports] = process.argv.slice(2).map(Number);
const clients = ports.map((port) => io(`http://127.0.0.1:${port}`, { transports: ["websocket"] }));
await Promise.all(clients.map((client) => once(client, "connect")));
const bursts = [];
for (let round = 0; round < rounds; round++) {
  const received = clients.map((client) => {
    const numbers = clients.map(() => []);
    return new Promise((resolve) => {
      client.off("number").on("number", (burst, number) => {
        numbers[burst].push(Number(number.toString()));
        if (numbers.every((each) => each.length === count)) resolve(numbers);
      });
    });
  });
  clients.forEach((client, burst) => client.emit("burst", burst, count));
  bursts.push(...(await Promise.all(received)).flat());
}
console.log(JSON.stringify({ bursts, sockets: await clients[0].emitWithAck("count") }));
clients.forEach((client) => client.close());
