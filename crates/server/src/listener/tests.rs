use duramen_config::Listen;

use super::*;

#[tokio::test]
async fn port_in_use_error_names_the_address_and_flag() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().unwrap();
    let free = "127.0.0.1:0".parse().unwrap();
    for (listen, flag) in [
        (Listen { clients: address, admin: free, ..Listen::default() }, "--listen"),
        (Listen { clients: free, admin: address, ..Listen::default() }, "--admin-listen"),
    ] {
        let error = Listeners::bind(&listen).await.unwrap_err();
        assert!(
            matches!(error, Error::InUse { address: at, flag: named, .. } if (at, named) == (address, flag)),
            "{error:?}"
        );
        let message = error.to_string();
        assert!(message.contains(&address.to_string()) && message.contains(flag), "{message}");
    }
}

#[tokio::test]
async fn port_zero_binds_and_reports_a_free_port() {
    let free = "127.0.0.1:0".parse().unwrap();
    let listeners =
        Listeners::bind(&Listen { clients: free, admin: free, ..Listen::default() }).await.unwrap();
    assert_ne!(listeners.clients().port(), 0);
    assert_ne!(listeners.clients(), listeners.admin());
}
