//! The admin requests that `rdkafka` does not wrap. All calls block.

use std::{
    ffi::{CStr, CString, c_char},
    ptr, slice,
    time::Duration,
};

use rdkafka::{
    ClientContext, TopicPartitionList,
    bindings::{self as rd, rd_kafka_AdminOptions_t, rd_kafka_queue_t},
    client::Client,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
    types::RDKafkaRespErr,
};

use crate::members::GroupMember;

/// The id that brokers before Kafka 2.8 report for every topic.
const NO_TOPIC_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

const MAX_EXPIRY_MS: i32 = 3_600_000;

/// The result event of a request. Pointers into it are valid until it is dropped.
struct Response(*mut rd::rd_kafka_event_t);

impl Drop for Response {
    fn drop(&mut self) {
        // SAFETY: the event is owned, and destroyed only here.
        unsafe { rd::rd_kafka_event_destroy(self.0) };
    }
}

/// Lets `send` issue one request, and waits for its result. Without `broker`, it goes to the group's coordinator or the
/// controller.
fn request<C: ClientContext>(
    client: &Client<C>,
    broker: Option<i32>,
    timeout: Duration,
    send: impl FnOnce(*const rd_kafka_AdminOptions_t, *mut rd_kafka_queue_t),
) -> KafkaResult<Response> {
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    // librdkafka 2.16 can abort if a request expires while it waits for a group's coordinator, so it is abandoned
    // instead.
    let expiry_ms = if broker.is_some() { timeout_ms.min(MAX_EXPIRY_MS) } else { MAX_EXPIRY_MS };
    let mut reason: [c_char; 256] = [0; 256];
    // SAFETY: the client is alive while borrowed. The options and the queue are destroyed once, after their last use;
    // librdkafka copies the former and counts references to the latter. `reason` has the length that is passed.
    unsafe {
        let options =
            rd::rd_kafka_AdminOptions_new(client.native_ptr(), rd::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY);
        rd::rd_kafka_AdminOptions_set_request_timeout(options, expiry_ms, reason.as_mut_ptr(), reason.len());
        if let Some(broker) = broker {
            rd::rd_kafka_AdminOptions_set_broker(options, broker, reason.as_mut_ptr(), reason.len());
        }
        let queue = rd::rd_kafka_queue_new(client.native_ptr());
        send(options, queue);
        let event = rd::rd_kafka_queue_poll(queue, timeout_ms.saturating_add(1000));
        rd::rd_kafka_queue_destroy(queue);
        rd::rd_kafka_AdminOptions_destroy(options);
        if event.is_null() {
            return Err(KafkaError::AdminOp(Code::OperationTimedOut));
        }
        let response = Response(event);
        check_code(rd::rd_kafka_event_error(event)).map(|()| response)
    }
}

fn check_code(code: RDKafkaRespErr) -> KafkaResult<()> {
    if code == RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR { Ok(()) } else { Err(KafkaError::AdminOp(code.into())) }
}

/// # Safety
/// `error` is null or valid.
unsafe fn check(error: *const rd::rd_kafka_error_t) -> KafkaResult<()> {
    // SAFETY: guaranteed by the caller.
    if error.is_null() { Ok(()) } else { check_code(unsafe { rd::rd_kafka_error_code(error) }) }
}

/// # Safety
/// `text` is null or ends in NUL.
unsafe fn owned(text: *const c_char) -> String {
    // SAFETY: guaranteed by the caller.
    if text.is_null() { String::new() } else { unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned() }
}

/// The result for the only topic or group of a request.
///
/// # Safety
/// `list` returns an array, and stores its length.
unsafe fn only<T>(list: impl FnOnce(&mut usize) -> *mut *const T) -> KafkaResult<*const T> {
    let mut count = 0;
    let items = list(&mut count);
    // SAFETY: the array has at least one element.
    if count == 0 { Err(KafkaError::AdminOp(Code::BadMessage)) } else { Ok(unsafe { *items }) }
}

/// A topic's id, as `broker` knows it.
pub(crate) fn topic_id<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    broker: Option<i32>,
    timeout: Duration,
) -> KafkaResult<Option<String>> {
    let topic = CString::new(topic)?;
    // SAFETY: `topic` ends in NUL, and the request copies the collection. All results point into `response`.
    unsafe {
        let response = request(client, broker, timeout, |options, queue| {
            let topics = rd::rd_kafka_TopicCollection_of_topic_names([topic.as_ptr()].as_mut_ptr(), 1);
            rd::rd_kafka_DescribeTopics(client.native_ptr(), topics, options, queue);
            rd::rd_kafka_TopicCollection_destroy(topics);
        })?;
        let result = rd::rd_kafka_event_DescribeTopics_result(response.0);
        let topic = only(|count| rd::rd_kafka_DescribeTopics_result_topics(result, count))?;
        check(rd::rd_kafka_TopicDescription_error(topic))?;
        let id = owned(rd::rd_kafka_Uuid_base64str(rd::rd_kafka_TopicDescription_topic_id(topic)));
        Ok(Some(id).filter(|id| id != NO_TOPIC_ID))
    }
}

/// The ids of the live brokers, as `broker` knows them. The client then disconnects from all others.
pub(crate) fn fetch_brokers<C: ClientContext>(
    client: &Client<C>,
    broker: i32,
    timeout: Duration,
) -> KafkaResult<Vec<i32>> {
    // SAFETY: the client is alive while borrowed, and the id is freed once. The array has `count` nodes, and points
    // into `response`.
    unsafe {
        // librdkafka copies the response's cluster id without checking that there is one. `fetch_cluster_id` would
        // leak.
        let cluster_id = rd::rd_kafka_clusterid(client.native_ptr(), 0);
        if cluster_id.is_null() {
            return Err(KafkaError::AdminOp(Code::UnsupportedFeature));
        }
        rd::rd_kafka_mem_free(client.native_ptr(), cluster_id.cast());
        let response = request(client, Some(broker), timeout, |options, queue| {
            rd::rd_kafka_DescribeCluster(client.native_ptr(), options, queue);
        })?;
        let result = rd::rd_kafka_event_DescribeCluster_result(response.0);
        let mut count = 0;
        let nodes = rd::rd_kafka_DescribeCluster_result_nodes(result, &mut count);
        Ok((0..count).map(|index| rd::rd_kafka_Node_id(*nodes.add(index))).collect())
    }
}

/// The number of a topic's settings, as `broker` reports them. `rdkafka` drops the error of a single topic.
pub(crate) fn count_settings<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    broker: i32,
    timeout: Duration,
) -> KafkaResult<usize> {
    let topic = CString::new(topic)?;
    // SAFETY: `topic` ends in NUL, and the request copies the resource. All results point into `response`.
    unsafe {
        let response = request(client, Some(broker), timeout, |options, queue| {
            let kind = rd::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
            let mut resource = rd::rd_kafka_ConfigResource_new(kind, topic.as_ptr());
            rd::rd_kafka_DescribeConfigs(client.native_ptr(), ptr::from_mut(&mut resource), 1, options, queue);
            rd::rd_kafka_ConfigResource_destroy(resource);
        })?;
        let result = rd::rd_kafka_event_DescribeConfigs_result(response.0);
        let resource = only(|count| rd::rd_kafka_DescribeConfigs_result_resources(result, count))?;
        check_code(rd::rd_kafka_ConfigResource_error(resource))?;
        let mut count = 0;
        rd::rd_kafka_ConfigResource_configs(resource, &mut count);
        Ok(count)
    }
}

/// The members of a group of either protocol. Fails with `NotCoordinator` unless `broker` is the group's coordinator.
pub(crate) fn describe_group<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    broker: i32,
    timeout: Duration,
) -> KafkaResult<Vec<GroupMember>> {
    let group = CString::new(group)?;
    // SAFETY: `group` ends in NUL, and the request copies it. All results point into `response`. Only a member of a
    // classic group has no target assignment.
    unsafe {
        let response = request(client, Some(broker), timeout, |options, queue| {
            rd::rd_kafka_DescribeConsumerGroups(client.native_ptr(), [group.as_ptr()].as_mut_ptr(), 1, options, queue);
        })?;
        let result = rd::rd_kafka_event_DescribeConsumerGroups_result(response.0);
        let group = only(|count| rd::rd_kafka_DescribeConsumerGroups_result_groups(result, count))?;
        check(rd::rd_kafka_ConsumerGroupDescription_error(group))?;
        let members = (0..rd::rd_kafka_ConsumerGroupDescription_member_count(group)).map(|index| {
            let member = rd::rd_kafka_ConsumerGroupDescription_member(group, index);
            let held = count_partitions(rd::rd_kafka_MemberDescription_assignment(member));
            // A member gets its target only with its next heartbeat.
            let target = count_partitions(rd::rd_kafka_MemberDescription_target_assignment(member));
            let client_id = owned(rd::rd_kafka_MemberDescription_client_id(member));
            GroupMember::new(&client_id, &owned(rd::rd_kafka_MemberDescription_host(member)), held.max(target))
        });
        Ok(members.collect())
    }
}

/// # Safety
/// `assignment` is null or valid.
unsafe fn count_partitions(assignment: *const rd::rd_kafka_MemberAssignment_t) -> usize {
    if assignment.is_null() {
        return 0;
    }
    // SAFETY: guaranteed by the caller. The list is null or belongs to the assignment.
    let list = unsafe { rd::rd_kafka_MemberAssignment_partitions(assignment).as_ref() };
    list.map_or(0, |list| list.cnt.try_into().unwrap_or(0))
}

pub(crate) fn delete_offsets<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    partitions: &TopicPartitionList,
    timeout: Duration,
) -> KafkaResult<()> {
    let group = CString::new(group)?;
    // SAFETY: `group` ends in NUL, and the request copies its arguments. All results point into `response`, and a list
    // that is not empty has `cnt` elements.
    unsafe {
        let response = request(client, None, timeout, |options, queue| {
            let mut deletion = rd::rd_kafka_DeleteConsumerGroupOffsets_new(group.as_ptr(), partitions.ptr());
            let deletions = ptr::from_mut(&mut deletion);
            rd::rd_kafka_DeleteConsumerGroupOffsets(client.native_ptr(), deletions, 1, options, queue);
            rd::rd_kafka_DeleteConsumerGroupOffsets_destroy(deletion);
        })?;
        let result = rd::rd_kafka_event_DeleteConsumerGroupOffsets_result(response.0);
        let group = only(|count| rd::rd_kafka_DeleteConsumerGroupOffsets_result_groups(result, count))?;
        check(rd::rd_kafka_group_result_error(group))?;
        let Some(list) = rd::rd_kafka_group_result_partitions(group).as_ref().filter(|list| list.cnt > 0) else {
            return Ok(());
        };
        let partitions = slice::from_raw_parts(list.elems, list.cnt.try_into().unwrap_or(0));
        partitions.iter().try_for_each(|partition| check_code(partition.err))
    }
}
