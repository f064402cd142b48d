//! The examples for Rust of the libraries' page, with what they leave to their reader. `test_page.py` compares the two.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};

use overlay_client::Client;

static TEA: AtomicU32 = AtomicU32::new(3);

async fn read_price(_key: String) -> Result<u32, Infallible> {
    Ok(TEA.load(Ordering::Relaxed))
}

async fn write_price(_key: &str, price: u32) -> Result<(), Infallible> {
    TEA.store(price, Ordering::Relaxed);
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // use overlay_client::Client;
    // async fn read_price(key: String) -> Result<u32, YourError>
    let client = Client::from_env()?;
    let prices = client.cache("prices".parse()?, read_price).build();
    let price = prices.get("tea").await?;
    write_price("tea", 4).await?;
    prices.invalidate(["tea"]).await?; // or several: invalidate(["milk", "sugar"])

    let flags = client.values().with_copy();
    let (sale, state) = flags.get(&"flags/sale".parse()?).await?;
    println!("{sale:?}, current: {}", state.is_synced());

    println!("{price} {}", prices.get("tea").await?);
    client.close().await;
    Ok(())
}
