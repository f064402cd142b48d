// A Socket.IO server that broadcasts a burst of numbers when a client asks for it.

import { createServer } from "node:http";
import { setImmediate } from "node:timers/promises";
import { Client } from "@rustyonions/overlay";
import { Server } from "socket.io";
import { createAdapter } from "./adapter.mjs";

const http = createServer();
const io = new Server(http, { adapter: await createAdapter(new Client()) });
io.on("connection", (socket) => {
  socket.on("burst", async (burst, count) => {
    for (let number = 0; number < count; number++) {
      io.emit("number", burst, Buffer.from(String(number)));
      // The burst spans many turns of the event loop, and so several requests.
      if (number % 10 === 0) await setImmediate();
    }
  });
  socket.on("count", async (answer) => answer((await io.fetchSockets()).length));
});
http.listen(Number(process.argv[2]), "127.0.0.1", () => console.log("listening"));
