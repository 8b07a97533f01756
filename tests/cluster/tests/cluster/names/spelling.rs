//! Names with `_`, dots and upper case.

use anyhow::{Context, Result};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;

use super::dns::{ask, host_asks, says, upstream};

cases![names_resolve_as_written];

fn names_resolve_as_written() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let external = upstream(&cluster, "127.0.0.2", "first")?;
    host_asks(&cluster, "nameserver 127.0.0.2\\n")?;
    cluster.weft(1, "network create My_Net")?;
    cluster.weft(
        1,
        "service create Shop --network my_net --endpoint-mode dnsrr",
    )?;
    let client = cluster.container(1, "My_Net", "client")?;
    let aliases = "--alias db.shop.example --alias client.my_net";
    let run = format!("run --network MY_NET --name Shop_DB --service SHOP {aliases} --detach");
    cluster.weft(2, &format!("{run} -- sleep infinity"))?;
    let db = cluster.address(2, "shop_db.my_net")?;
    let resolves = |name: &str, address: &str| {
        eventually(name, || {
            let reply = ask(&cluster, 1, "Client", name)?;
            says(&reply, "NOERROR", &[address]).context(name.to_owned())
        })
    };
    for name in ["shop_db", "SHOP_DB.My_Net", "tasks.shop", "DB.shop.example"] {
        resolves(name, &db)?;
    }
    resolves(&format!("-x {db}"), "Shop_DB.my_net.")?;
    resolves("client.my_net", &client)?;
    resolves("www.db.shop.example", "203.0.113.1")?;

    resolves("db-shop-example", &db)?;
    resolves("shop-db", &db)?;
    let owner = cluster.container(2, "My_Net", "shop-db")?;
    resolves("shop-db", &owner)?;
    drop(external);
    Ok(())
}
