//! Tests of sysctl checks in a private network namespace.

use baton_netlink::sysctl;

use crate::lab;

#[test]
fn wrong_sysctls_are_found_and_fixed() {
    lab::run(|_| {
        lab::write_sysctl("ipv4/conf/front/arp_ignore", "0");
        lab::write_sysctl("ipv4/conf/all/arp_ignore", "0");
        let found: Vec<_> = sysctl::check("front").unwrap();
        let paths: Vec<_> = found.iter().map(sysctl::Finding::path).collect();
        for path in ["ipv4/conf/front/arp_ignore", "ipv4/ip_nonlocal_bind"] {
            assert!(paths.iter().any(|p| p == path), "{paths:?}");
        }
        for finding in &found {
            finding.apply().unwrap();
        }
        assert_eq!(sysctl::check("front").unwrap(), []);
        assert_eq!(sysctl::read("ipv4/conf/front/arp_ignore").unwrap(), 1);
    });
}

#[test]
fn override_by_conf_all_is_reported() {
    lab::run(|_| {
        let arp_ignore = |all| {
            lab::write_sysctl("ipv4/conf/all/arp_ignore", all);
            lab::write_sysctl("ipv4/conf/front/arp_ignore", "0");
            let found = sysctl::check("front").unwrap();
            found.iter().find(|f| f.path().ends_with("arp_ignore")).expect("found").apply()
        };
        assert!(arp_ignore("8").unwrap_err().to_string().contains("conf.all overrides"));
        // A hardened machine sets 2 in `conf/all`, which the interface's 3 overrides.
        arp_ignore("2").unwrap();
        assert_eq!(sysctl::read("ipv4/conf/front/arp_ignore").unwrap(), 3);
    });
}

#[test]
fn error_names_the_missing_interface() {
    lab::run(|_| {
        let missing = sysctl::check("nosuch").unwrap_err().to_string();
        assert!(missing.contains("interface nosuch"), "{missing}");
        assert!(sysctl::read("ipv4/conf/nosuch/arp_ignore").is_err());
        let refused = sysctl::write("ipv4/conf/nosuch/arp_ignore", 1).unwrap_err().to_string();
        assert!(refused.contains("net.ipv4.conf.nosuch.arp_ignore"), "{refused}");
    });
}
