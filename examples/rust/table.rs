//! Keeps the latest order of each customer in `orders.db`, and looks up the customers that you type.

use duramen_client::Client;
use duramen_client::types::StreamName;
use duramen_table::{Follower, Source, Table};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::var("DURAMEN_ENDPOINT").unwrap_or_else(|_| "http://127.0.0.1:7700".to_owned());
    let client = Client::connect(&node).await?;
    let source = Source::new(client.tenant().clone(), StreamName::parse("orders")?);
    let follower = Follower::open_or_create(&client, "orders.db", source, None).await?;
    follower.catch_up().await?;
    let following = tokio::spawn(async move { follower.follow().await });

    let table = Table::open("orders.db")?;
    for customer in std::io::stdin().lines() {
        // Without its follower, the table would fall behind unnoticed.
        if following.is_finished() {
            return Ok(following.await??);
        }
        match table.get(customer?)? {
            Some(row) => println!("{}", String::from_utf8_lossy(&row.value)),
            None => println!("no order"),
        }
    }
    Ok(())
}
