"""Every file that users write is read in the encodings that editors and shells save."""

import msgspec
import pytest

from cilia.cli.commands.contexts import _read_contexts
from cilia.cli.commands.mesh.invitations import Invitation, read_invitation
from cilia.cli.commands.policy.files import read_file
from cilia.contracts.identities import Numbering
from cilia.contracts.mesh import Membership
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig, BadInput
from cilia.runtime.files.encoding import BadEncoding, decode_text
from services.hubble.web.server import read_token

FORMS = [(mark, name) for mark in ("", "\ufeff") for name in ("utf-8", "utf-16-le", "utf-16-be")]
FORMS += [("\ufeff", "utf-32-le"), ("\ufeff", "utf-32-be")]


class Config(msgspec.Struct, frozen=True):
    name: str = ""


@pytest.fixture(params=FORMS, ids=ascii)
def save(request, tmp_path):
    def write(text):
        mark, encoding = request.param
        (tmp_path / "file").write_bytes((mark + text).encode(encoding))
        return tmp_path / "file"

    return write


def test_config_file_is_read_in_any_unicode_encoding(save):
    assert load(Config, ["--config", str(save('name = "Köln"\r\n'))], {}).name == "Köln"


def test_a_manifest_is_read_in_any_unicode_encoding(save):
    assert read_file(str(save("# Köln 🚀\n"))) == "# Köln 🚀\n"


def test_cli_contexts_file_is_read_in_any_unicode_encoding(save):
    assert _read_contexts(save('[west]\r\nnats = "nats://w"\r\n'))["west"].nats == "nats://w"


def test_token_file_is_read_in_any_unicode_encoding(save):
    assert read_token(save("0123456789abcdef\r\n")) == "0123456789abcdef"


def test_mesh_invitation_file_is_read_in_any_unicode_encoding(save):
    invitation = Invitation("west", Membership("east", Numbering(1), (), (), ""), ("192.0.2.1:2379",), None)
    assert read_invitation(str(save(msgspec.json.encode(invitation).decode()))) == invitation


def test_latin1_file_error_gives_line_number_and_suggested_fix(tmp_path):
    file = tmp_path / "file"
    file.write_bytes('\nname = "Köln"\n'.encode("latin-1"))
    message = "line 2 has the byte 0xf6, which is not valid UTF-8; save the file as UTF-8"
    with pytest.raises(BadConfig, match=message):
        load(Config, ["--config", str(file)], {})
    for read in (read_file, read_invitation, lambda _: _read_contexts(file)):
        with pytest.raises(BadInput, match=message):
            read(str(file))
    with pytest.raises(BadConfig, match="a token must be 16 to 512 ASCII characters"):
        read_token(file)


def test_truncated_utf16_file_error_gives_line_number():
    with pytest.raises(BadEncoding, match=r"line 3 .* not valid UTF-16"):
        decode_text("a\nb\nc".encode("utf-16")[:-1])
