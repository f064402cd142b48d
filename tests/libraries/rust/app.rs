//! The application of the suite, with `overlay-client`. `tests/libraries/app.py` describes its commands, of which this one
//! has those for caches and for the state of a watch.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Error, Result, anyhow, bail};
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use overlay_client::{Cache, Change, Client, OutgoingMessage, PublishError, WatchMonitor};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

tokio::task_local! {
    /// The id of the command that is running.
    static CALLER: Value;
}

#[derive(Default)]
struct Open {
    client: Option<Client>,
    /// The cache, and perhaps the inner one.
    caches: HashMap<String, Cache<Value, Error>>,
    monitor: Option<WatchMonitor>,
    watch: JoinSet<()>,
    /// How long the loop over the watch takes for each change.
    pause: Duration,
    load_count: u64,
    /// Each gets its command `loaded`.
    loads: HashMap<u64, oneshot::Sender<Value>>,
    /// The running commands, by their ids.
    calls: HashMap<u64, AbortHandle>,
}

#[derive(Clone, Default)]
struct App(Arc<Mutex<Open>>);

fn text<'a>(command: &'a Value, name: &str) -> &'a str {
    command[name].as_str().unwrap_or_default()
}

fn number(command: &Value, name: &str) -> Result<u64> {
    command[name].as_u64().with_context(|| format!("{name} is no number"))
}

fn seconds(command: &Value, name: &str) -> Option<Duration> {
    command[name].as_f64().map(Duration::from_secs_f64)
}

fn cache_name(command: &Value) -> &str {
    command["what"].as_str().unwrap_or("cache")
}

fn keys(command: &Value) -> Result<Vec<String>> {
    Ok(serde_json::from_value(command["keys"].clone())?)
}

impl App {
    fn open(&self) -> MutexGuard<'_, Open> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn client(&self) -> Result<Client> {
        self.open().client.clone().context("there is no client")
    }

    fn cache(&self, command: &Value) -> Result<Cache<Value, Error>> {
        self.named(cache_name(command))
    }

    fn named(&self, name: &str) -> Result<Cache<Value, Error>> {
        self.open().caches.get(name).cloned().context("there is no such cache")
    }

    fn monitor(&self) -> Result<WatchMonitor> {
        self.open().monitor.clone().context("there is no watch")
    }

    /// The future is boxed, because a command may contain others.
    fn run(self, command: Value) -> BoxFuture<'static, Result<Value>> {
        async move {
            match text(&command, "op") {
                "together" => {
                    let calls = command["calls"].as_array().context("there are no calls")?;
                    Ok(try_join_all(calls.iter().map(|call| self.clone().run(call.clone()))).await?.into())
                }
                "is_current" => Ok(self.reason(&command)?.is_none().into()),
                "reason" => Ok(self.reason(&command)?.into()),
                "cached" => self.cache(&command)?.get(text(&command, "key")).await,
                // A task that a loader spawns is like any other.
                "cached_in_last_loader" => self.named("inner")?.get(text(&command, "key")).await,
                "cached_many" => Ok(json!(self.cache(&command)?.get_many(keys(&command)?).await?)),
                "read_while" => self.read_while(&command).await,
                "stats" => self.stats(&command),
                _ => self.perform(&command).await.map(|()| Value::Null),
            }
        }
        .boxed()
    }

    /// Runs a command that has no result.
    async fn perform(&self, command: &Value) -> Result<()> {
        let limit = seconds(command, "timeout").unwrap_or(DEFAULT_TIMEOUT);
        match (text(command, "op"), text(command, "what")) {
            ("connect", _) => {
                // Without it, only the limit of each call counts.
                let publish_timeout = seconds(command, "publish_timeout").unwrap_or(Duration::MAX);
                self.open().client = Some(Client::from_env()?.with_publish_timeout(publish_timeout));
            }
            ("connect_in_memory", _) => self.open().client = Some(Client::in_memory()),
            ("close", "client") => self.client()?.close().await,
            ("close", "cache") => self.cache(command)?.close(),
            ("close", "watch") => self.open().watch.abort_all(),
            ("close_and_exit", _) => {
                self.client()?.close().await;
                std::process::exit(0);
            }
            ("cancel", _) => self.open().calls.get(&number(command, "call")?).context("it has ended")?.abort(),
            ("set_current", _) => self.client()?.set_current(command["is_current"] == true)?,
            ("set_pause", _) => self.open().pause = seconds(command, "seconds").unwrap_or_default(),
            ("publish", _) => {
                let message = OutgoingMessage::new(text(command, "topic").parse()?, command["data"].to_string());
                self.client()?.publish(message.with_header("content-type", "application/json")).await?;
            }
            ("wait_until_current", "cache") => self.cache(command)?.wait_until_current(limit).await?,
            ("wait_until_current", "watch") => self.monitor()?.wait_until_current(limit).await?,
            ("open_watch", _) => self.open_watch(command).await?,
            ("open_cache", _) => self.open_cache(command)?,
            ("invalidate", _) => timeout(limit, self.cache(command)?.invalidate(keys(command)?)).await??,
            ("clear", _) => timeout(limit, self.cache(command)?.clear()).await??,
            ("loaded", _) => {
                let load = self.open().loads.remove(&number(command, "load")?).context("there is no such load")?;
                // Its caller may have given up.
                let _ = load.send(command.clone());
            }
            (other, _) => bail!("the application in Rust lacks the command {other}"),
        }
        Ok(())
    }

    fn reason(&self, command: &Value) -> Result<Option<&'static str>> {
        Ok(if command["what"] == "watch" { self.monitor()?.reason() } else { self.cache(command)?.reason() })
    }

    async fn open_watch(&self, command: &Value) -> Result<()> {
        let filters = keys(command)?.iter().map(|key| key.parse()).collect::<Result<_, _>>()?;
        let mut watch = self.client()?.values().watch(filters).await?;
        self.open().monitor = Some(watch.monitor());
        let app = self.clone();
        self.open().watch.spawn(async move {
            while let Ok(change) = watch.next().await {
                match change {
                    Change::Set(value) => println!("{}", json!({"change": value.key(), "exists": true})),
                    Change::Removed(key) => println!("{}", json!({"change": key, "exists": false})),
                    _ => continue,
                }
                let pause = app.open().pause;
                sleep(pause).await;
            }
        });
        Ok(())
    }

    fn open_cache(&self, command: &Value) -> Result<()> {
        let app = self.clone();
        let mut builder = self.client()?.cache(text(command, "topic").parse()?, move |key| app.clone().load(key));
        if let Some(max_entries) = command["max_entries"].as_u64() {
            builder = builder.with_max_entries(max_entries.try_into()?);
        }
        if let Some(ttl) = seconds(command, "ttl") {
            builder = builder.with_ttl(ttl);
        }
        if command["require_relay"] == true {
            builder = builder.require_relay();
        }
        if command["has_load_many"] == true {
            let app = self.clone();
            builder = builder.with_load_many(move |keys| app.clone().load_many(keys));
        }
        self.open().caches.insert(cache_name(command).to_owned(), builder.build());
        Ok(())
    }

    /// Reports a load with these members, and waits for the suite's answer.
    async fn ask(&self, mut members: Value) -> Result<Value> {
        let (answer, answered) = oneshot::channel();
        {
            let mut open = self.open();
            open.load_count += 1;
            let number = open.load_count;
            open.loads.insert(number, answer);
            members["load"] = number.into();
        }
        members["caller"] = CALLER.get();
        println!("{members}");
        let loaded = answered.await?;
        match text(&loaded, "how") {
            "fail" => bail!("no such row"),
            "panic" => std::panic::resume_unwind(Box::new(())),
            _ => Ok(loaded),
        }
    }

    fn load(self, key: String) -> BoxFuture<'static, Result<Value>> {
        async move {
            let mut loaded = self.ask(json!({"key": key})).await?;
            match text(&loaded, "how") {
                "reenter" => self.named("cache")?.get(&key).await,
                "nest" => self.named("inner")?.get(&key).await,
                _ => Ok(loaded["value"].take()),
            }
        }
        .boxed()
    }

    fn load_many(self, keys: Vec<String>) -> BoxFuture<'static, Result<HashMap<String, Value>>> {
        async move {
            let mut loaded = self.ask(json!({"keys": keys})).await?;
            if loaded["how"] == "nest" {
                return self.named("inner")?.get_many(keys).await;
            }
            Ok(serde_json::from_value(loaded["values"].take())?)
        }
        .boxed()
    }

    /// Returns when the last read began that got the command's value.
    async fn read_while(&self, command: &Value) -> Result<Value> {
        let cache = self.cache(command)?;
        let mut last_read = Value::Null;
        loop {
            let began = SystemTime::UNIX_EPOCH.elapsed()?.as_secs_f64();
            if cache.get(text(command, "key")).await? != command["value"] {
                return Ok(last_read);
            }
            last_read = began.into();
        }
    }

    fn stats(&self, command: &Value) -> Result<Value> {
        let stats = self.cache(command)?.stats();
        Ok(json!({
            "hits": stats.hits,
            "misses": stats.misses,
            "bypassed": stats.bypassed,
            "entries": stats.entries,
            "evictions": stats.evictions,
            "loads": stats.loads,
            "flushes": stats.flushes,
            "unsent_keys": stats.unsent_keys,
        }))
    }
}

fn answer(id: u64, outcome: Result<Value>) {
    let members = match outcome {
        Ok(result) => json!({"id": id, "result": result}),
        Err(error) => {
            let status = match error.downcast_ref() {
                Some(PublishError::Rejected(rejection)) => Some(rejection.code),
                _ => None,
            };
            json!({"id": id, "error": {"text": format!("{error:#}"), "detail": error.to_string(), "status": status}})
        }
    };
    println!("{members}");
}

// One thread, so that busy readers starve the cache's task, as they do in Node.js.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let (input, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| input.blocking_send(line))
    });

    let app = App::default();
    let mut tasks = JoinSet::new();
    let mut ids = HashMap::new();
    loop {
        tokio::select! {
            line = lines.recv() => {
                let Some(line) = line else { return Ok(()) };
                let command: Value = serde_json::from_str(&line)?;
                let id = number(&command, "id")?;
                let task = tasks.spawn(CALLER.scope(id.into(), app.clone().run(command)));
                ids.insert(task.id(), id);
                app.open().calls.insert(id, task);
            }
            Some(ended) = tasks.join_next_with_id() => {
                // A command that is cancelled or panics gets an error too.
                let (task, outcome) = ended.unwrap_or_else(|error| (error.id(), Err(anyhow!("{error}"))));
                let id = ids.remove(&task).context("a task has no command")?;
                app.open().calls.remove(&id);
                answer(id, outcome);
            }
        }
    }
}
