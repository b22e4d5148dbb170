"""A table of the code blocks that other tests run. Look here when you add a block.

test_blocks.py runs all other blocks, if it knows the language.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from pages import Block

# Info strings of blocks that aren't programs: output, settings, files of other tools.
NO_PROGRAM = {"text", "toml", "xml", "yaml", "json", "mermaid", "gradle"}
SPRING_TESTS = "bindings/java/spring-tests/src/test/java/dev/fencelock/spring"


@dataclass(frozen=True)
class Claim:
    """Blocks that another test runs. `by` is the test's file, and `word` occurs in it."""

    pages: str
    languages: Sequence[str]
    by: str
    word: str
    headings: str = "*"

    def covers(self, block: Block) -> bool:
        return (
            fnmatchcase(block.page, self.pages)
            and block.language in self.languages
            and fnmatchcase(block.heading, self.headings)
        )


CLAIMS = [
    Claim("core/docs/fence.md", ["sql"], "tests/e2e/docs/test_fencing.py", "fence.md"),
    *(
        Claim(f"core/docs/{page}", ["python", "js"], f"tests/e2e/docs/{test}", heading, heading)
        for page, heading, test in [
            ("frameworks.md", "Django", "test_recipes.py"),
            ("jobs.md", "Celery", "test_recipes.py"),
            ("jobs.md", "APScheduler", "test_jobs.py"),
            ("jobs.md", "Leader election", "test_recipes.py"),
            ("migrate/README.md", "Finish under the lock", "test_late_commit.py"),
            ("migrate/README.md", "Replace the expiry", "test_expiry.py"),
            ("migrate/README.md", "From `SET NX`", "test_sales.py"),
            ("monitoring.md", "Several Python workers", "test_metrics.py"),
            ("backends/redis.md", "Sentinel", "test_sentinel_page.py"),
        ]
    ),
    Claim(
        "core/docs/frameworks.md",
        ["python"],
        "tests/e2e/docs/test_uvicorn.py",
        "recipes.fastapi(fenced)",
        "FastAPI",
    ),
    Claim(
        "core/docs/jobs.md",
        ["sh"],
        "tests/e2e/docs/test_zookeeper_job.py",
        "A short job on ZooKeeper",
        "A short job on ZooKeeper",
    ),
    Claim(
        "core/docs/jobs.md",
        ["java"],
        f"{SPRING_TESTS}/ScheduledJobTest.java",
        "jobs.md",
        "Spring's *",
    ),
    Claim(
        "core/docs/operate.md",
        ["sh"],
        "tests/e2e/docs/test_operating.py",
        "Break a lock",
        "Break a lock",
    ),
    *(
        Claim("core/docs/deploy.md", ["python"], f"tests/e2e/docs/{test}", heading, heading)
        for heading, test in [
            ("Shut down, also in Kubernetes", "test_python_events.py"),
            ("Redis in Kubernetes", "test_maintenance.py"),
        ]
    ),
    Claim("core/docs/deploy.md", ["js"], "bindings/node/tests/shutdown.test.mjs", "deploy.md"),
    Claim("core/README.md", ["rust"], "core/src/lib.rs", "README.md"),
    Claim("bindings/cli/README.md", ["sh"], "bindings/cli/tests/cli/readme.rs", "Usage", "Usage"),
    Claim(
        "bindings/java/README.md",
        ["java"],
        "bindings/java/fencelock/src/test/java/dev/fencelock/DocsTest.java",
        "README.md",
    ),
    Claim(
        "core/docs/fence.md",
        ["java"],
        "bindings/java/fencelock/src/test/java/dev/fencelock/DocsTest.java",
        "fence.md",
    ),
    Claim(
        "bindings/java/spring-boot-starter/README.md",
        ["java"],
        f"{SPRING_TESTS}/DocsTest.java",
        "README.md",
    ),
    Claim(
        "README.md",
        ["java"],
        f"{SPRING_TESTS}/DocsTest.java",
        "../../../README.md",
        "Sell the last unit once",
    ),
    Claim(
        "core/docs/frameworks.md",
        ["java"],
        f"{SPRING_TESTS}/WebFluxTest.java",
        "frameworks.md",
        "WebFlux",
    ),
    Claim(
        "core/docs/frameworks.md",
        ["kotlin"],
        "bindings/java/kotlin/src/test/kotlin/dev/fencelock/kotlin/CancelledRequestsTest.kt",
        "frameworks.md",
        "WebFlux",
    ),
    Claim(
        "core/docs/frameworks.md",
        ["ts"],
        "bindings/node/tests/nestjs.test.mjs",
        "frameworks.md",
        "NestJS",
    ),
    Claim("core/docs/frameworks.md", ["js"], "bindings/node/tests/orms.test.mjs", "frameworks.md"),
    *(
        Claim(f"core/docs/migrate/{page}", [language], test, page)
        for page, language, test in [
            ("README.md", "java", "tests/e2e/interop/test_java_pages.py"),
            ("libraries.md", "java", "tests/e2e/interop/test_java_pages.py"),
            ("libraries.md", "js", "bindings/node/tests/migrate.test.mjs"),
            ("libraries.md", "python", "bindings/python/tests/test_migration_docs.py"),
        ]
    ),
    Claim(
        "bindings/java/README.md",
        ["kotlin"],
        "bindings/java/kotlin/src/test/kotlin/dev/fencelock/kotlin/DocsTest.kt",
        "README",
    ),
    Claim("bindings/c/README.md", ["cmake"], "bindings/c/tests/package.sh", "find_package"),
    Claim("bindings/wasm/README.md", ["js"], "tests/platforms/platforms.py", "wasm/README.md"),
]

# Commands for a clone. They build and test the repository itself, or a step of `make test` runs
# them with more arguments. So they aren't run here, but their files and targets must exist.
CLONE = [
    Claim("README.md", ["sh"], "Makefile", "demo:", "Get started"),
    Claim("CONTRIBUTING.md", ["sh"], "tests/tests.mk", "test:"),
    Claim("bindings/*/README.md", ["sh"], "tests/tests.mk", "test:", "Installation"),
    Claim("examples/README.md", ["sh"], "tests/e2e/examples/test_examples.py", "FENCELOCK_URL"),
]


def claim(block: Block) -> Claim | None:
    return next((claim for claim in CLAIMS if claim.covers(block)), None)


def in_clone(block: Block) -> bool:
    return any(claim.covers(block) for claim in CLONE)
