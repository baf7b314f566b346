//! Tests with a fake announcer that behaves like a cloud provider's API.

use std::sync::{Arc, Mutex, MutexGuard};

use super::*;
use crate::{
    Announced as _, Health, Operation, Resource as _,
    common::tests::{block_on, common, context, done, until},
    vip::Vip,
};

#[derive(Debug, Default)]
struct Provider {
    /// The epoch for which the provider routes the VIPs to this node.
    assigned: Option<Epoch>,
    is_down: bool,
    calls: u32,
}

#[derive(Clone, Debug, Default)]
struct FakeAnnouncer(Arc<Mutex<Provider>>);

impl FakeAnnouncer {
    fn provider(&self) -> MutexGuard<'_, Provider> {
        self.0.lock().unwrap()
    }

    fn vip(&self) -> Vip {
        Vip::with_announcers("g/vip", Vec::new(), vec![Box::new(self.clone())]).unwrap()
    }
}

impl Announcer for FakeAnnouncer {
    fn name(&self) -> &str {
        "the fake route"
    }

    fn prepare(&mut self, _interface: &str, _link: Option<&Link>, _vips: &[IpAddr]) -> Result<(), NetlinkError> {
        Ok(())
    }

    fn announce(&mut self, epoch: Epoch, _selection: Selection<'_>) -> Work<'static, ()> {
        let this = self.clone();
        Work::pending(async move {
            let mut provider = this.provider();
            provider.calls += 1;
            if provider.is_down {
                return Err(common("/".as_ref(), "vip").failed(Operation::Announce, "API", "throttled", "wait"));
            }
            provider.assigned = Some(epoch);
            Ok(())
        })
    }

    fn withdraw(&mut self) -> Work<'static, ()> {
        let this = self.clone();
        Work::pending(async move {
            this.provider().assigned = None;
            Ok(())
        })
    }

    fn verify(&mut self, epoch: Epoch) -> Work<'static, bool> {
        let provider = self.provider();
        let error = common("/".as_ref(), "vip").failed(Operation::Announce, "API", "throttled", "wait");
        Work::Done(if provider.is_down { Err(error) } else { Ok(provider.assigned == Some(epoch)) })
    }

    fn verify_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(1))
    }
}

#[test]
fn announcement_is_made_repaired_and_withdrawn() {
    block_on(async {
        let fake = FakeAnnouncer::default();
        let mut vip = fake.vip();
        assert!(matches!(vip.start(&context(7)), Work::Done(Ok(()))), "a start does not wait for the provider");
        until(|| fake.provider().assigned == Some(7)).await;
        vip.announce();
        assert_eq!((done(vip.monitor()).await, fake.provider().calls), (Ok(Health::Running), 1));
        // A late call from the previous owner takes effect.
        fake.provider().assigned = None;
        until(|| fake.provider().assigned == Some(7)).await;
        done(vip.stop(&context(7))).await.unwrap();
        until(|| fake.provider().assigned.is_none()).await;
    });
}

#[test]
fn unconfirmed_announcement_is_reported_and_retried() {
    block_on(async {
        let fake = FakeAnnouncer::default();
        fake.provider().is_down = true;
        let mut vip = fake.vip();
        done(vip.start(&context(7))).await.unwrap();
        until(|| fake.provider().calls >= 2).await;
        let problem = vip.announcement_problem().unwrap();
        assert!(!problem.was_confirmed && problem.to_string().contains("throttled"), "{problem}");
        fake.provider().is_down = false;
        until(|| vip.announcement_problem().is_none()).await;
        assert_eq!(fake.provider().assigned, Some(7));
    });
}

#[test]
fn failed_verification_is_reported_but_repeats_no_announcement() {
    block_on(async {
        let fake = FakeAnnouncer::default();
        let mut vip = fake.vip();
        done(vip.start(&context(7))).await.unwrap();
        until(|| vip.announcement_problem().is_none()).await;
        fake.provider().is_down = true;
        until(|| vip.announcement_problem().is_some_and(|problem| problem.was_confirmed)).await;
        fake.provider().is_down = false;
        until(|| vip.announcement_problem().is_none()).await;
        assert_eq!((done(vip.monitor()).await, fake.provider().calls), (Ok(Health::Running), 1));
    });
}

#[test]
fn suspended_announcement_is_not_repaired_until_it_is_resumed() {
    block_on(async {
        let fake = FakeAnnouncer::default();
        let mut vip = fake.vip();
        done(vip.start(&context(7))).await.unwrap();
        until(|| fake.provider().assigned == Some(7)).await;
        assert!(vip.suspend_announcements());
        fake.provider().assigned = None;
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(fake.provider().assigned, None);
        vip.announce();
        until(|| fake.provider().assigned == Some(7)).await;
    });
}
