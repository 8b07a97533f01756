//! Prunes, reinstalled hosts, namesakes, unmounted shares, and restores of data.

use super::*;

impl Simulation {
    /// Whether the cluster can notice the loss of a copy: its present service has used it, or it is not needed.
    fn may_lose(&self, host: u8, name: &str) -> bool {
        let is_newest = self.machines[&host].disk.copies.get(name) == self.newest.get(name);
        is_on_share(name) || self.used.contains(name) || (!is_newest && !self.chosen.contains(name))
    }

    /// Deletes the stopped containers of a host, and then their volumes and directories.
    pub(super) fn prune(&mut self, host: u8) {
        let names = self.machines[&host].disk.copies.keys();
        let names = Vec::from_iter(names.filter(|it| self.may_lose(host, it)).cloned());
        for name in names {
            let containers = &mut self.machines.get_mut(&host).unwrap().containers;
            if containers
                .values()
                .all(|it| it.volume != name || it.phase != Phase::Running)
            {
                containers.retain(|_, it| it.volume != name || it.phase == Phase::Exited);
                self.machines.get_mut(&host).unwrap().disk.delete(&name);
                // An earlier backup may not know what is missing.
                self.backup = self.world.state.clone();
            }
        }
    }

    pub(super) fn reinstall(&mut self, host: u8) {
        let mut names = self.machines[&host].disk.copies.keys();
        if names.all(|it| self.may_lose(host, it)) {
            self.leave(host);
            let machine = self.machines.get_mut(&host).unwrap();
            machine.containers.clear();
            machine.disk.wipe();
            self.backup = self.world.state.clone();
        }
    }

    /// Creates empty volumes, as `docker run` and a restore that has just begun do.
    pub(super) fn create_namesakes(&mut self, host: u8) {
        let disk = &mut self.machines.get_mut(&host).unwrap().disk;
        for name in &self.used {
            disk.copies.entry(name.clone()).or_default();
        }
    }

    pub(super) fn boot_without_share(&mut self, host: u8) {
        let machine = self.machines.get_mut(&host).unwrap();
        machine.power_off();
        machine.is_off = false;
        machine.disk.is_unmounted = self.used.contains(SHARED_DIRECTORY);
    }

    /// Nodes list their volumes, but not their directories. Without a record, the operator must name the host.
    pub(super) fn backup_knows_directory(&self) -> bool {
        let mut records = self.backup.workloads().volumes.iter();
        self.service(4).is_none() && !self.newest.contains_key(DIRECTORY)
            || records.any(|(key, it)| {
                key.volume == DIRECTORY && it.current().is_some_and(|it| it.data.identity.is_some())
            })
    }

    pub(super) fn is_lost(&self, name: &str) -> bool {
        let mut copies = self.machines.values().map(|it| it.disk.copies.get(name));
        !is_on_share(name)
            && self.newest.contains_key(name)
            && !copies.any(|it| it == self.newest.get(name))
    }

    /// Restores all lost data on a host, and accepts it.
    pub(super) fn restore_data(&mut self, host: u8) {
        let lost = self.newest.keys().filter(|name| self.is_lost(name));
        for name in Vec::from_iter(lost.cloned()) {
            self.accept(host, &name);
        }
    }

    pub(super) fn accept(&mut self, host: u8, name: &str) {
        let machine = self.machines.get_mut(&host).unwrap();
        if let Some(node) = machine.node
            && self.world.accept(name, Some(node.bytes()[1])).is_ok()
        {
            let newest = self.newest.entry(name.to_owned()).or_default();
            machine.disk.copies.insert(name.to_owned(), *newest);
            self.used.remove(name);
            self.chosen.insert(name.to_owned());
        }
    }

    /// Lets a task start on any copy.
    pub(super) fn give_up(&mut self, name: &str) {
        self.newest.remove(name);
        for machine in self.machines.values_mut() {
            machine
                .disk
                .copies
                .entry(name.to_owned())
                .and_modify(|it| *it = 0);
        }
    }
}
