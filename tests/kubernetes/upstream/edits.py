"""The patches applied to Kubernetes 1.20.2 before building its specs. None changes a
spec's body.
"""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.kubernetes.upstream.debian import NotBuilt


@dataclass(frozen=True, slots=True)
class Edit:
    """A replacement in one file."""

    reason: str
    path: str
    pattern: str
    replacement: str = ""

    def apply(self, tree: Path) -> None:
        """Replace every match.

        Raises:
            NotBuilt: There is none.
        """
        file = tree / self.path
        text, count = re.subn(self.pattern, self.replacement, file.read_text(), flags=re.DOTALL)
        if not count:
            raise NotBuilt(self.path, f"nothing matches {self.pattern!r}")
        file.write_text(text)


EDITS: Final = (
    Edit(
        "Since 1.24 a service account gets no secret; that it exists is all that a pod needs.",
        "test/e2e/framework/util.go",
        r"switch t := (event\.Object\.\(type\) \{\s+case \*v1\.ServiceAccount:\s+return) len\(t\.Secrets\) > 0",
        r"switch \1 true",
    ),
    Edit(
        'Before each spec of "Networking" the runner itself, not a pod, fetches google.com.',
        "test/e2e/network/networking.go",
        r'\t"net/http"\n|\tginkgo\.BeforeEach\(func\(\) \{\n\t\t// Assert basic external connectivity\..*?\n\t\}\)\n',
    ),
    Edit(
        "Manifests that a generator embeds: Debian's tree lacks them, and our specs read none.",
        "test/e2e/e2e_test.go",
        r'\t"k8s\.io/kubernetes/test/e2e/generated"\n|\ttestfiles\.AddFileSource\(testfiles\.BindataFileSource\{.*?\}\)\n',
    ),
    Edit(
        "Specs of other groups only cost time to compile.",
        "test/e2e/e2e_test.go",
        r'\t_ "k8s\.io/kubernetes/test/e2e/(?!network"|common")[a-z/]+"\n',
    ),
    Edit(
        "Cloud providers only cost time to compile.",
        "test/e2e/e2e.go",
        r'\t_ "k8s\.io/kubernetes/test/e2e/framework/providers/[a-z]+"\n',
    ),
)
