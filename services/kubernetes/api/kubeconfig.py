"""Reads a kubeconfig with kubernetes-asyncio, so that certificates, exec plugins and OIDC work.

That library takes 40 MB, so a pod imports this module only if it is given a kubeconfig.
"""

import ssl

import yaml
from kubernetes_asyncio.client.configuration import Configuration
from kubernetes_asyncio.config.config_exception import ConfigException
from kubernetes_asyncio.config.kube_config import load_kube_config

from cilia.runtime.errors import BadConfig


async def read_kubeconfig(path: str) -> tuple[Configuration, ssl.SSLContext]:
    """Return the settings of the current context, and their TLS context.

    Raises:
        BadConfig: The file is missing or unreadable.
    """
    found = Configuration()
    try:
        await load_kube_config(path, client_configuration=found, persist_config=False)
        return found, _tls_context(found)
    except (ConfigException, OSError, ValueError, TypeError, yaml.YAMLError) as error:
        raise BadConfig("api.kubeconfig", path, reason=str(error)) from error


def _tls_context(found: Configuration) -> ssl.SSLContext:
    if found.verify_ssl:
        context = ssl.create_default_context(cafile=found.ssl_ca_cert)
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if found.cert_file:
        context.load_cert_chain(found.cert_file, found.key_file)
    return context
