//! New keys in the console.

use conformance::browser::{Browser, ENTER, TAB};
use conformance::trial::TrialResult;
use testkit::Server;
use testkit::tools::Tools;

use super::{click, console, enable_auth, log_in, shows, url};

/// Creates a key without a pointer. An existing key is not overwritten.
pub(crate) async fn created_by_keyboard(tools: &Tools) -> TrialResult {
    let browser = Browser::start().await?;
    let server = Server::start(&tools.ours, &["--bcrypt-cost=4", "--console-writes"]).await?;
    enable_auth(tools, &server).await?;
    browser.open(&format!("{}#keys", url(console(&server)))).await?;
    log_in(&browser, "root", "rootpw").await?;
    click(&browser, ".entries button", "/app/").await?;
    browser.wait_for(&shows("config/")).await?;
    for (name, question) in [("new/1", "Create /app/new/1?"), ("config/1", "Create /app/config/1?")] {
        browser.run("document.querySelector('.above > button').focus()").await?;
        browser.press(&ENTER.to_string()).await?;
        browser.wait_for("document.activeElement.value?.endsWith('/')").await?;
        // From the value, past the button for cancelling, to the one for creating.
        browser.press(&format!("{name}{TAB}a value{TAB}{TAB}{ENTER}")).await?;
        browser.wait_for(&shows(question)).await?;
        browser.press(&format!("{TAB}{ENTER}")).await?;
        let result = match name {
            "new/1" => "document.querySelector('.detail pre')?.textContent === 'a value'".to_owned(),
            _ => shows("this key exists already"),
        };
        browser.wait_for(&result).await?;
        click(&browser, ".path button", "/app/").await?;
    }
    let get = ["--user=root:rootpw", "get", "/app/", "--prefix", "--print-value-only"];
    let values = server.etcdctl(tools, &get).await?;
    assert_eq!(values, "permitted-value\na value\n");
    Ok(())
}
