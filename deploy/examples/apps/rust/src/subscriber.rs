//! Prints the messages of a topic, each once, and says when some were lost.

use anyhow::Result;
use example_app::{client, setting};
use overlay_client::{Event, TopicFilter, Update};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = subscribe() => result,
        _ = terminate.recv() => Ok(()),
    }
}

async fn subscribe() -> Result<()> {
    let topic: TopicFilter = setting("TOPIC", "news")?;
    // It reconnects by itself, and goes on where it was interrupted.
    let mut subscription = client()?.subscribe(vec![topic]).await?;
    eprintln!("subscribed");
    let mut reason = None;
    while let Some(update) = subscription.next_update().await {
        let before = std::mem::replace(&mut reason, subscription.doubt().map(|doubt| doubt.reason()));
        match reason {
            _ if reason == before => {}
            Some(reason) => eprintln!("not current: {reason}"),
            None => eprintln!("current again"),
        }
        let Update::Event(event) = update? else { continue };
        match event {
            Event::Message(message) => {
                println!("{} {}", message.envelope.topic, String::from_utf8_lossy(&message.payload));
            }
            Event::Gap { missed, .. } => println!("gap: {missed} or more messages were lost"),
            Event::Disconnected(reason) => eprintln!("{reason}; reconnecting"),
            Event::Resumed => eprintln!("connected again"),
        }
    }
    Ok(())
}
