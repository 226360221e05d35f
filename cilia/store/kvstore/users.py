"""Creates an etcd user for each component, identified by its certificate.

:func:`cilia.contracts.permissions.in_etcd` defines the permissions.
"""

from collections.abc import Mapping
from typing import Any, Final

from cilia.contracts.keys import Keys
from cilia.contracts.permissions import KeyPermissions, in_etcd
from cilia.contracts.principals import ELECTED, Role
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.config import EtcdConfig
from cilia.store.kvstore.operations import prefix_end
from cilia.store.kvstore.schema import message

ROOT: Final = "root"
"""etcd's superuser role, and the user that etcd requires for it. No certificate has this name."""
_READ: Final = 0  # authpb.Permission.Type
_READ_AND_WRITE: Final = 2

_Grants = Mapping[tuple[bytes, bytes], int]
"""First key and end of a range -> kind of permission."""


async def enforce_permissions(config: EtcdConfig, cluster: str) -> None:
    """Create an etcd user and role for each component, and enable authentication. Idempotent.

    Raises:
        Unavailable: etcd does not respond.
        NotAuthorised: The credentials are not those of the etcd admin (certificate ``keeper``).
    """
    channel = Channel(config)
    try:
        users = _Users(channel)
        await users.add(ROOT, ROOT)
        await users.add(Role.KEEPER, ROOT)
        for service in ELECTED:
            role = f"{cluster}.{service}"
            await users.ensure_role(role, _grants(in_etcd(Keys(cluster), service)))
            await users.add(service, role)
        await users.call("AuthEnable")
    finally:
        await channel.close()


def _grants(permissions: KeyPermissions) -> _Grants:
    read = dict.fromkeys(permissions.read, _READ)
    return {
        (prefix.encode(), prefix_end(prefix)): kind
        for prefix, kind in (read | dict.fromkeys(permissions.write, _READ_AND_WRITE)).items()
    }


class _Users:
    """Manages etcd's users and roles."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    async def call(self, method: str, **fields: Any) -> Any:
        """Make a call such as ``RoleAdd``."""
        name = method if method.startswith("Auth") else f"Auth{method}"
        request = message(f"{name}Request")(**fields)
        return await self._channel.call(f"Auth/{method}", request, f"{name}Response", idempotent=True)

    async def add(self, user: str, role: str) -> None:
        """Create a user if it does not exist, and grant it a role."""
        if role == ROOT and ROOT not in (await self.call("RoleList")).roles:
            await self.call("RoleAdd", name=ROOT)
        if user not in (await self.call("UserList")).users:
            await self.call("UserAdd", name=user, options=message("UserAddOptions")(no_password=True))
        await self.call("UserGrantRole", user=user, role=role)

    async def ensure_role(self, role: str, wanted: _Grants) -> None:
        """Create a role if it does not exist, and give it exactly these permissions."""
        if role not in (await self.call("RoleList")).roles:
            await self.call("RoleAdd", name=role)
        known = {(each.key, each.range_end): each.permType for each in (await self.call("RoleGet", role=role)).perm}
        for key, end in known.keys() - wanted.keys():
            await self.call("RoleRevokePermission", role=role, key=key, range_end=end)
        for (key, end), kind in wanted.items():
            if known.get((key, end)) != kind:
                permission = message("Permission")(permType=kind, key=key, range_end=end)
                await self.call("RoleGrantPermission", name=role, perm=permission)
