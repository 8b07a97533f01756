//! The requests that both systems get.

use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use serde_json::{Deserializer, Value, json};
use weft_cluster_tests::eventually;

use super::super::swarm::{IMAGE, Swarm, text};
use super::shape::Reply;

pub(super) struct Client<'a> {
    swarm: &'a Swarm,
    host: usize,
    socket: &'a str,
    /// By their subjects.
    replies: Vec<(String, Reply)>,
}

impl<'a> Client<'a> {
    pub(super) fn new(swarm: &'a Swarm, host: usize, socket: &'a str) -> Self {
        Self {
            swarm,
            host,
            socket,
            replies: Vec::new(),
        }
    }

    pub(super) fn ask_everything(mut self) -> Result<Vec<(String, Reply)>> {
        self.networks()?;
        self.files()?;
        self.services()?;
        self.tasks()?;
        self.nodes()?;
        self.containers()?;
        self.errors()?;
        self.removals()?;
        self.events()?;
        Ok(self.replies)
    }

    /// Returns an array for a stream of several values.
    fn send(&self, route: &str, body: &Value) -> Result<Reply> {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let route = route.replacen(" /", " /v1.51/", 1);
        let (status, said) = self
            .swarm
            .request_at(self.host, self.socket, &route, &body)?;
        let values = Deserializer::from_str(&said).into_iter();
        let mut values: Vec<Value> = values.collect::<Result<_, _>>().context(route)?;
        let value = if values.len() > 1 {
            values.into()
        } else {
            values.pop().unwrap_or_default()
        };
        Ok((status, value))
    }

    /// Sends a request whose answer is compared.
    fn ask(&mut self, route: &str, body: Value) -> Result<Value> {
        let reply = self.send(route, &body)?;
        let subject = route.split("?version").next().unwrap_or_default();
        let name = text(&body["Name"]);
        self.replies
            .push((format!("{subject} {name}").trim().to_owned(), reply.clone()));
        Ok(reply.1)
    }

    fn get(&mut self, path: &str) -> Result<Value> {
        self.ask(&format!("GET {path}"), Value::Null)
    }

    fn record(&mut self, subject: &str, value: Value) {
        self.replies.push((subject.to_owned(), (200, value)));
    }

    /// Changes the spec of an object, whose version may also change on its own.
    fn update(&mut self, path: &str, change: impl Fn(&mut Value)) -> Result<()> {
        let reply = eventually("the update is accepted", || {
            let (_, mut object) = self.send(&format!("GET {path}"), &Value::Null)?;
            change(&mut object["Spec"]);
            let route = format!("POST {path}/update?version={}", object["Version"]["Index"]);
            let reply = self.send(&route, &object["Spec"])?;
            ensure!(reply.0 == 200, "{reply:?}");
            Ok(reply)
        })?;
        self.replies.push((format!("POST {path}/update"), reply));
        Ok(())
    }

    fn networks(&mut self) -> Result<()> {
        let ipam = json!({"Config": [{"Subnet": "10.77.0.0/24"}]});
        let network = json!({"Name": "app", "Driver": "overlay", "Attachable": true, "IPAM": ipam, "Labels": {"a": "b"}});
        self.ask("POST /networks/create", network)?;
        eventually("the network is allocated", || {
            ensure!(self.send("GET /networks/app", &Value::Null)?.1["Driver"] == "overlay");
            Ok(())
        })?;
        self.get("/networks/app")?;
        self.get(r#"/networks?filters={"scope":["swarm"]}"#)?;
        self.ask("POST /networks/create", json!({"Name": "local"}))?;
        self.get("/networks/local").map(drop)
    }

    fn files(&mut self) -> Result<()> {
        for kind in ["secrets", "configs"] {
            self.ask(
                &format!("POST /{kind}/create"),
                json!({"Name": "file", "Data": "YQ=="}),
            )?;
            self.event("swarm", kind.trim_end_matches('s'), "create", "file")?;
            self.update(&format!("/{kind}/file"), |spec| {
                spec["Labels"] = json!({"a": "b"})
            })?;
            self.get(&format!("/{kind}/file"))?;
            self.get(&format!("/{kind}"))?;
        }
        Ok(())
    }

    fn services(&mut self) -> Result<()> {
        let mut web = service("web", json!({}), json!({}));
        web["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]});
        web["UpdateConfig"] = json!({"Monitor": 1_000_000});
        self.ask("POST /services/create", web)?;
        self.task("web", "running")?;
        self.get("/services/web")?;
        self.update("/services/web", |spec| {
            spec["TaskTemplate"]["ForceUpdate"] = 1.into()
        })?;
        self.task("web", "shutdown")?;
        eventually("the update is complete", || {
            let (_, web) = self.send("GET /services/web", &Value::Null)?;
            ensure!(web["UpdateStatus"]["State"] == "completed");
            Ok(())
        })?;
        self.get("/services/web?insertDefaults=true")?;
        self.get("/services?status=true").map(drop)
    }

    /// Covers the states that last. Swarm calls a task orphaned only after a day.
    fn tasks(&mut self) -> Result<()> {
        let never = json!({"Test": ["CMD", "sleep", "999"], "Interval": 999_000_000_000_u64});
        let missing = json!([{"Type": "bind", "Source": "/missing", "Target": "/data"}]);
        let (once, late) = (
            json!({"Condition": "none"}),
            json!({"Delay": 999_000_000_000_u64}),
        );
        let all = [
            (
                "pending",
                json!({}),
                json!({"Placement": {"Constraints": ["node.labels.a==b"]}}),
            ),
            ("starting", json!({"Healthcheck": never}), json!({})),
            (
                "rejected",
                json!({"Mounts": missing}),
                json!({"RestartPolicy": once}),
            ),
            (
                "failed",
                json!({"Command": ["sh", "-c", "exit 1"]}),
                json!({"RestartPolicy": once}),
            ),
            (
                "ready",
                json!({"Command": ["true"]}),
                json!({"RestartPolicy": late}),
            ),
            (
                "running",
                json!({}),
                json!({"Networks": [{"Target": "host"}]}),
            ),
            ("complete", json!({"Command": ["true"]}), json!({})),
        ];
        for (state, container, template) in &all {
            let mut spec = service(state, container.clone(), template.clone());
            match *state {
                "running" => spec["Mode"] = json!({"Global": {}}),
                "complete" => spec["Mode"] = json!({"ReplicatedJob": {}}),
                _ => {}
            }
            self.ask("POST /services/create", spec)?;
        }
        for (state, ..) in all {
            self.task(state, state)?;
            self.get(&format!("/services/{state}"))?;
        }
        Ok(())
    }

    /// Waits for a task in this state, and records it.
    fn task(&mut self, service: &str, state: &str) -> Result<()> {
        let route = format!(r#"GET /tasks?filters={{"service":["{service}"]}}"#);
        let task = eventually(&format!("{service} has a task that is {state}"), || {
            let (_, tasks) = self.send(&route, &Value::Null)?;
            let is_wanted = |task: &&Value| {
                let status = &task["Status"];
                status["State"] == state && (state != "pending" || status["Err"].is_string())
            };
            let found = tasks.as_array().into_iter().flatten().find(is_wanted);
            found.cloned().context(tasks.clone())
        })?;
        self.record(&format!("task {state} of {service}"), task);
        Ok(())
    }

    fn nodes(&mut self) -> Result<()> {
        let id = text(&self.get("/nodes")?[0]["ID"]);
        let path = format!("/nodes/{id}");
        self.update(&path, |spec| spec["Name"] = "edge".into())?;
        let (_, node) = self.send(&format!("GET {path}"), &Value::Null)?;
        let overlay = json!({"Type": "Network", "Name": "overlay"});
        let plugins = node["Description"]["Engine"]["Plugins"].as_array();
        ensure!(plugins.is_some_and(|all| all.contains(&overlay)), "{node}");
        self.record("named node", node);
        self.get("/swarm")?;
        self.get("/swarm/unlockkey")?;
        let (_, mut info) = self.send("GET /info", &Value::Null)?;
        self.record("info", info["Swarm"].take());
        Ok(())
    }

    fn containers(&mut self) -> Result<()> {
        let fixed = |address| json!({"IPAMConfig": {"IPv4Address": address}});
        let container = json!({
            "Image": IMAGE,
            "HostConfig": {"NetworkMode": "app", "Binds": ["/var/run/docker.sock:/socket"]},
            "NetworkingConfig": {"EndpointsConfig": {"app": fixed("10.77.0.51")}},
        });
        self.ask("POST /containers/create?name=plain", container)?;
        self.get("/containers/plain/json")?;
        self.ask("POST /containers/plain/start", Value::Null)?;
        self.get("/containers/plain/json")?;
        self.get(r#"/containers/json?filters={"network":["app"],"is-task":["false"]}"#)?;
        self.get("/networks/app")?;
        self.ask(
            "POST /networks/app/disconnect",
            json!({"Container": "plain"}),
        )?;
        let request = json!({"Container": "plain", "EndpointConfig": fixed("10.77.0.52")});
        self.ask("POST /networks/app/connect", request).map(drop)
    }

    fn errors(&mut self) -> Result<()> {
        for kind in [
            "networks", "services", "tasks", "nodes", "secrets", "configs",
        ] {
            self.get(&format!("/{kind}/absent"))?;
            self.get(&format!(r#"/{kind}?filters={{"absent":["a"]}}"#))?;
            self.ask(&format!("DELETE /{kind}/absent"), Value::Null)?;
        }
        let plain = |name| service(name, json!({}), json!({}));
        let mut same_port = plain("same-port");
        same_port["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]});
        let no_network = service(
            "no-network",
            json!({}),
            json!({"Networks": [{"Target": "absent"}]}),
        );
        for spec in [
            plain("web"),
            plain("a b"),
            same_port,
            no_network,
            json!({"Name": "empty"}),
        ] {
            self.ask("POST /services/create", spec)?;
        }
        for (route, body) in [
            ("POST /services/web/update?version=1", plain("web")),
            ("POST /services/web/update", plain("web")),
            (
                "POST /secrets/create",
                json!({"Name": "file", "Data": "YQ=="}),
            ),
            (
                "POST /networks/create",
                json!({"Name": "app", "Driver": "overlay"}),
            ),
            ("POST /networks/create", json!({"Name": "app"})),
            (
                "POST /networks/create",
                json!({"Name": "host", "Driver": "overlay"}),
            ),
            ("POST /networks/app/connect", json!({"Container": "absent"})),
            (
                "POST /networks/absent/disconnect",
                json!({"Container": "plain"}),
            ),
            (
                "POST /networks/prune?filters={\"absent\":[\"a\"]}",
                Value::Null,
            ),
            ("DELETE /networks/app", Value::Null),
            ("DELETE /networks/host", Value::Null),
            ("POST /swarm/init", json!({"ListenAddr": "0.0.0.0:2377"})),
            ("POST /swarm/leave", Value::Null),
            ("GET /absent", Value::Null),
        ] {
            self.ask(route, body)?;
        }
        Ok(())
    }

    fn removals(&mut self) -> Result<()> {
        self.ask("POST /networks/prune", Value::Null)?;
        self.ask(
            "POST /networks/create",
            json!({"Name": "brief", "Driver": "overlay"}),
        )?;
        self.event("swarm", "network", "create", "brief")?;
        for path in [
            "containers/plain?force=1",
            "services/web",
            "secrets/file",
            "configs/file",
            "networks/brief",
        ] {
            self.ask(&format!("DELETE /{path}"), Value::Null)?;
        }
        Ok(())
    }

    /// Waits for the first such event that contains `name`. weft merges changes that follow each other closely.
    fn event(&self, scope: &str, kind: &str, action: &str, name: &str) -> Result<Value> {
        let filters = json!({"scope": [scope], "type": [kind], "event": [action]});
        eventually(&format!("{kind} has the event {action}"), || {
            let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
            let route = format!("GET /events?until={now}&filters={filters}");
            let (_, events) = self.send(&route, &Value::Null)?;
            ensure!(!events.is_null() && events.to_string().contains(name));
            Ok(events.get(0).unwrap_or(&events).clone())
        })
    }

    /// Records the first event of each kind.
    fn events(&mut self) -> Result<()> {
        for (scope, kind, actions) in [
            ("swarm", "network", &["create", "remove"][..]),
            ("local", "network", &["connect", "disconnect"]),
            ("swarm", "service", &["create", "update", "remove"]),
            ("swarm", "secret", &["create", "update", "remove"]),
            ("swarm", "config", &["create", "update", "remove"]),
            ("swarm", "node", &["update"]),
        ] {
            for action in actions {
                let event = self.event(scope, kind, action, "")?;
                self.record(&format!("event {kind} {action}"), event);
            }
        }
        Ok(())
    }
}

/// Returns the spec of a service on `app`, with further fields of its container and its template.
fn service(name: &str, mut container: Value, mut template: Value) -> Value {
    container["Image"] = IMAGE.into();
    template["ContainerSpec"] = container;
    if template["Networks"].is_null() {
        template["Networks"] = json!([{"Target": "app"}]);
    }
    json!({"Name": name, "TaskTemplate": template})
}
