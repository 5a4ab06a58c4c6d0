//! Selection in a cluster of three members.

use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use quorate_api::grpc::Api;
use quorate_api::{Config, Router, TenantDomain};
use quorate_embedded::block_on;
use quorate_net::Handler as _;
use quorate_net::limits::Role;
use quorate_store::ReplicatedState;

use super::client::{assert_refused, create};
use crate::metrics::cluster::Cluster;

#[test]
fn a_member_that_lags_catches_up_before_it_refuses_a_tenant() {
    block_on(async {
        let mut cluster = Cluster::with_delay(3, Duration::from_millis(10)).await;
        let (leader, follower) = cluster.leader_and_follower().await;
        for id in 1..=10 {
            create(&cluster.members[leader].node, id, &format!("t{id}"), true).await;
            let node = &cluster.members[(leader + 1 + id as usize % 2) % 3].node;
            let config =
                Config { tenant_domain: TenantDomain::parse("etcd.test"), ..Config::default() };
            let router = Router::new(Role::Client, config, Api::new(node.clone(), Duration::MAX));
            let request = Request::get(format!("http://t{id}.etcd.test/v2/keys"));
            let response = router.respond(request.body(Body::empty()).unwrap()).await;
            assert_eq!(response.status(), 200);
        }
        // Further tenants do not need every member.
        cluster.members.remove(follower).stop().await;
        let leader = &cluster.members[leader - usize::from(follower < leader)];
        let api = Api::new(leader.node.clone(), Duration::MAX);
        api.cluster_api().unwrap().check_operator_is_protected().await.unwrap();
        for member in cluster.members {
            member.stop().await;
        }
    });
}

#[test]
fn the_first_tenant_is_refused_while_the_listeners_of_a_member_are_unknown() {
    block_on(async {
        let mut cluster = Cluster::start(3).await;
        let (leader, follower) = cluster.leader_and_follower().await;
        let api = Api::new(cluster.members[leader].node.clone(), Duration::MAX);
        // The check leaves out a member that has not published its name yet.
        let have_names = |state: &ReplicatedState| {
            state.members().values().all(|member| !member.name.is_empty())
        };
        while !cluster.members[leader].node.view_cluster(have_names).await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        api.cluster_api().unwrap().check_operator_is_protected().await.unwrap();
        cluster.members.remove(follower).stop().await;
        let result = api.cluster_api().unwrap().check_operator_is_protected().await;
        assert_eq!(result.as_ref().unwrap_err().code(), tonic::Code::Aborted);
        assert_refused(result, "is not responding");
        for member in cluster.members {
            member.stop().await;
        }
    });
}
