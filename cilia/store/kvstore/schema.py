"""Builds the protobuf messages of etcd's v3 API at import time, in a private descriptor pool.

They are defined in a table, because generated modules require a specific protobuf runtime and
register global names that conflict with other etcd packages. A private pool works with protobuf 5
and later. Field numbers come from etcd's api/etcdserverpb/rpc.proto, api/mvccpb/kv.proto and
api/authpb (release 3.4; unchanged in 3.5 and 3.6).
"""

from collections.abc import Mapping
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_SCALARS: Final = {
    "int64": descriptor_pb2.FieldDescriptorProto.TYPE_INT64,
    "uint64": descriptor_pb2.FieldDescriptorProto.TYPE_UINT64,
    "int32": descriptor_pb2.FieldDescriptorProto.TYPE_INT32,  # enums travel as int32
    "bool": descriptor_pb2.FieldDescriptorProto.TYPE_BOOL,
    "bytes": descriptor_pb2.FieldDescriptorProto.TYPE_BYTES,
    "string": descriptor_pb2.FieldDescriptorProto.TYPE_STRING,
}

_MESSAGES: Final = {
    "ResponseHeader": "uint64 cluster_id 1, uint64 member_id 2, int64 revision 3, uint64 raft_term 4",
    "KeyValue": "bytes key 1, int64 create_revision 2, int64 mod_revision 3, int64 version 4, bytes value 5, int64 lease 6",
    "Event": "int32 type 1, KeyValue kv 2, KeyValue prev_kv 3",
    "RangeRequest": "bytes key 1, bytes range_end 2, int64 limit 3, int64 revision 4, bool keys_only 8, bool count_only 9",
    "RangeResponse": "ResponseHeader header 1, *KeyValue kvs 2, bool more 3, int64 count 4",
    "PutRequest": "bytes key 1, bytes value 2, int64 lease 3, bool ignore_value 5, bool ignore_lease 6",
    "PutResponse": "ResponseHeader header 1",
    "DeleteRangeRequest": "bytes key 1, bytes range_end 2",
    "DeleteRangeResponse": "ResponseHeader header 1, int64 deleted 2",
    "RequestOp": (
        "RangeRequest request_range 1 of request, PutRequest request_put 2 of request, "
        "DeleteRangeRequest request_delete_range 3 of request, TxnRequest request_txn 4 of request"
    ),
    "ResponseOp": (
        "RangeResponse response_range 1 of response, PutResponse response_put 2 of response, "
        "DeleteRangeResponse response_delete_range 3 of response, TxnResponse response_txn 4 of response"
    ),
    "Compare": (
        "int32 result 1, int32 target 2, bytes key 3, int64 version 4 of union, int64 create_revision 5 of union, "
        "int64 mod_revision 6 of union, bytes value 7 of union, int64 lease 8 of union, bytes range_end 64"
    ),
    "TxnRequest": "*Compare compare 1, *RequestOp success 2, *RequestOp failure 3",
    "TxnResponse": "ResponseHeader header 1, bool succeeded 2, *ResponseOp responses 3",
    "CompactionRequest": "int64 revision 1, bool physical 2",
    "CompactionResponse": "ResponseHeader header 1",
    "WatchCreateRequest": (
        "bytes key 1, bytes range_end 2, int64 start_revision 3, bool progress_notify 4, int64 watch_id 7, bool fragment 8"
    ),
    "WatchCancelRequest": "int64 watch_id 1",
    "WatchProgressRequest": "",
    "WatchRequest": (
        "WatchCreateRequest create_request 1 of request_union, WatchCancelRequest cancel_request 2 of request_union, "
        "WatchProgressRequest progress_request 3 of request_union"
    ),
    "WatchResponse": (
        "ResponseHeader header 1, int64 watch_id 2, bool created 3, bool canceled 4, int64 compact_revision 5, "
        "string cancel_reason 6, bool fragment 7, *Event events 11"
    ),
    "LeaseGrantRequest": "int64 TTL 1, int64 ID 2",
    "LeaseGrantResponse": "ResponseHeader header 1, int64 ID 2, int64 TTL 3, string error 4",
    "LeaseRevokeRequest": "int64 ID 1",
    "LeaseRevokeResponse": "ResponseHeader header 1",
    "LeaseKeepAliveRequest": "int64 ID 1",
    "LeaseKeepAliveResponse": "ResponseHeader header 1, int64 ID 2, int64 TTL 3",
    "LeaseTimeToLiveRequest": "int64 ID 1, bool keys 2",
    "LeaseTimeToLiveResponse": "ResponseHeader header 1, int64 ID 2, int64 TTL 3, int64 grantedTTL 4, *bytes keys 5",
    "StatusRequest": "",
    "StatusResponse": (
        "ResponseHeader header 1, string version 2, int64 dbSize 3, uint64 leader 4, *string errors 8, int64 dbSizeQuota 12"
    ),
    "AlarmRequest": "",  # without fields, it lists the alarms
    "AlarmMember": "uint64 memberID 1, int32 alarm 2",
    "AlarmResponse": "ResponseHeader header 1, *AlarmMember alarms 2",
    "SnapshotRequest": "",
    "SnapshotResponse": "ResponseHeader header 1, uint64 remaining_bytes 2, bytes blob 3",
    "Member": "uint64 ID 1, *string peerURLs 3, bool isLearner 5",
    "MemberListRequest": "bool linearizable 1",  # 3.4 ignores the field
    "MemberListResponse": "ResponseHeader header 1, *Member members 2",
    "MemberAddRequest": "*string peerURLs 1, bool isLearner 2",
    "MemberAddResponse": "ResponseHeader header 1, *Member members 3",
    "MemberPromoteRequest": "uint64 ID 1",
    "MemberPromoteResponse": "ResponseHeader header 1",
    "MemberRemoveRequest": "uint64 ID 1",
    "MemberRemoveResponse": "ResponseHeader header 1",
    "MoveLeaderRequest": "uint64 targetID 1",
    "MoveLeaderResponse": "ResponseHeader header 1",
    "AuthEnableRequest": "",
    "AuthEnableResponse": "ResponseHeader header 1",
    "Permission": "int32 permType 1, bytes key 2, bytes range_end 3",
    "AuthRoleListRequest": "",
    "AuthRoleListResponse": "ResponseHeader header 1, *string roles 2",
    "AuthRoleAddRequest": "string name 1",
    "AuthRoleAddResponse": "ResponseHeader header 1",
    "AuthRoleGetRequest": "string role 1",
    "AuthRoleGetResponse": "ResponseHeader header 1, *Permission perm 2",
    "AuthRoleGrantPermissionRequest": "string name 1, Permission perm 2",
    "AuthRoleGrantPermissionResponse": "ResponseHeader header 1",
    "AuthRoleRevokePermissionRequest": "string role 1, bytes key 2, bytes range_end 3",
    "AuthRoleRevokePermissionResponse": "ResponseHeader header 1",
    "UserAddOptions": "bool no_password 1",
    "AuthUserListRequest": "",
    "AuthUserListResponse": "ResponseHeader header 1, *string users 2",
    "AuthUserAddRequest": "string name 1, string password 2, UserAddOptions options 3",
    "AuthUserAddResponse": "ResponseHeader header 1",
    "AuthUserGrantRoleRequest": "string user 1, string role 2",
    "AuthUserGrantRoleResponse": "ResponseHeader header 1",
    "AuthenticateRequest": "string name 1, string password 2",
    "AuthenticateResponse": "ResponseHeader header 1, string token 2",
}


def _add_field(message: descriptor_pb2.DescriptorProto, text: str, package: str) -> None:
    kind, name, number, *oneof = text.split()
    field = message.field.add(name=name, number=int(number))
    field.label = field.LABEL_REPEATED if kind.startswith("*") else field.LABEL_OPTIONAL
    kind = kind.removeprefix("*")
    if kind in _SCALARS:
        field.type = _SCALARS[kind]
    else:
        field.type, field.type_name = field.TYPE_MESSAGE, f".{package}.{kind}"
    if oneof:
        names = [declared.name for declared in message.oneof_decl]
        if oneof[1] not in names:
            message.oneof_decl.add(name=oneof[1])
            names.append(oneof[1])
        field.oneof_index = names.index(oneof[1])


def build_classes(package: str, messages: Mapping[str, str]) -> dict[str, Any]:
    """Build protobuf message classes from a table of fields, in a private descriptor pool.

    Args:
        messages: Name -> fields, each ``[*]type name number [of oneof]``. ``*`` means repeated.
    """
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package, syntax="proto3")
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        for text in filter(None, fields.split(", ")):
            _add_field(message, text, package)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{package}.{name}")) for name in messages}


_CLASSES: Final = build_classes("cilia.etcd", _MESSAGES)


def message(name: str) -> Any:
    """Return the class of an etcd message, such as ``RangeRequest``."""
    return _CLASSES[name]
