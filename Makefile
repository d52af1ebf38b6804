# Development tasks. `make help` lists them.

PYTHON_VERSION := $(file < .python-version)
PYTHON ?= $(shell etc/dev/find-python $(PYTHON_VERSION) || echo python3)
VENV   ?= .venv
BIN    := $(VENV)/bin
DEV    := .dev

export PIP_DISABLE_PIP_VERSION_CHECK := 1
# The tests start hundreds of interpreters. Without cached bytecode, each would compile the whole package again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help run example check test test-core test-system compile-tests test-full test-variant coverage servers \
  compile-system-tests lint bandit format types docs screenshot \
  hooks bench simulate simulate-mutants mutants fuzz soak deb test-deb test-image package-tools clean

help: ## list the targets
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## /\1\t/' | expand -t 18

run: $(VENV)/.run-installed ## install CallFS, start a development node and print how to connect
	@test -e $(DEV)/config.yaml || $(BIN)/callfs config init --directory $(DEV) >/dev/null
	@exec $(BIN)/callfs serve $(DEV)

EXAMPLE := etc/example

example: $(VENV)/.example-installed $(EXAMPLE)/node_modules/.package-lock.json ## start the example application with its own node: [OPTIONS=--help]
	@cd $(EXAMPLE) && npm run --silent build
	@exec $(BIN)/python $(EXAMPLE)/run.py $(OPTIONS)

$(EXAMPLE)/node_modules/.package-lock.json: $(EXAMPLE)/package-lock.json
	@etc/dev/require npm
	cd $(EXAMPLE) && npm ci --no-audit --no-fund --loglevel=error

# The tests are limited by the CPU. The extra workers fill the gaps while others wait for an election or a timeout.
WORKERS ?= $(shell expr 2 '*' $$(nproc))
# SHARD=2/4 runs the second of four parts of the test files.
PYTEST  := $(BIN)/python -m pytest --dist loadfile $(if $(SHARD),--shard=$(SHARD))
# HALF=1 or HALF=2 runs the critical files and half of the others, as CI does; see tests/tiers.py.
SYSTEM  := --tier system $(if $(HALF),--half=$(HALF))

check: $(VENV)/.test-installed ## lint, bandit and types
	@$(MAKE) --no-print-directory -j2 types lint bandit

test: $(VENV)/.test-installed ## lint, types and the core tests; needs no root privileges, only Python and a compiler
	@$(BIN)/python etc/dev/timed 'make test' $(MAKE) --no-print-directory test-core

test-core:
	@$(MAKE) --no-print-directory -j2 types lint compile-tests
	$(PYTEST) -q -n $(WORKERS)

test-system: $(VENV)/.dev-installed ## the other tests, which also need servers, clients, a browser and root: [HALF=1] [SHARD=1/4]
	@$(MAKE) --no-print-directory -j2 compile-system-tests bandit
ifeq ($(shell id -u),0)
	$(PYTEST) -q -n $(WORKERS) $(SYSTEM) --durations 10
else
	$(PYTEST) -q -n $(WORKERS) $(SYSTEM) -m 'not root'
	@echo "The tests that need root were left out. Run them with: sudo make test-system" >&2; exit 1
endif

# Compile the tests once, instead of in every worker.
compile-tests: $(VENV)/.test-installed
	@output=$$($(PYTEST) --collect-only -qq 2>&1) || { echo "$$output"; exit 1; }

# The test machines discard their bytecode, so their programs would compile these packages at every start.
# twistd would also import all its plugins.
compile-system-tests: $(VENV)/.dev-installed servers
	@$(BIN)/python -m compileall -q callfs tests/support
	@$(BIN)/twistd --help >/dev/null
	@$(BIN)/python -c 'import apprise; apprise.Apprise().details()'
	@output=$$($(PYTEST) $(SYSTEM) --collect-only -qq 2>&1) || { echo "$$output"; exit 1; }

test-full: programs $(VENV)/.dev-installed check ## all transports, stores and seeds, and the lowest dependencies
	@etc/dev/require awscli:aws
	@etc/dev/require-minio $(VENV)
	@etc/dev/require-s5cmd $(VENV)
	@etc/dev/require-kubernetes $(VENV)
	@etc/dev/require-traefik $(VENV)
	@etc/dev/require-windows-python $(VENV)
	$(PYTEST) -n $(WORKERS) --tier full --durations 20
	$(MAKE) test-variant VENV=.venv-lowest LOWEST=yes

# Other versions of the dependencies, and the bundled Python, get the core and system tests.
test-variant: $(VENV)/.variant-installed servers
	$(PYTEST) -n $(WORKERS) -m 'not full'

TIER ?= core

coverage: $(VENV)/.test-installed ## measure branch coverage, daemons included, into build/coverage: TIER=core
	rm -rf build/coverage
	$(PYTEST) -q -n $(WORKERS) --tier $(TIER) -p tests.coverage.plugin
	@$(BIN)/python -m tests.coverage

lint: $(VENV)/.test-installed ## ruff
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

# Ruff reports the checks that bandit skips, with a reason at each exception. B101 (assert) is not a defect.
bandit: $(VENV)/.test-installed
	$(BIN)/bandit --quiet --recursive --skip B101,B104,B105,B608 callfs

types: $(VENV)/.test-installed ## mypy
	$(BIN)/mypy

format: $(VENV)/.test-installed ## apply ruff's fixes and formatting
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

docs: $(VENV)/.dev-installed ## build the HTML manual in docs/_build
	$(BIN)/sphinx-build -W --keep-going -b html docs docs/_build

screenshot: $(VENV)/.dev-installed servers ## take the screenshot of the web UI for the README and the manual
	$(BIN)/python -m tests.browser.screenshot docs/images/web-ui.png

.PHONY: stubs
stubs: $(VENV)/.test-installed ## generate the types of AsyncClient after a method of Client has changed
	$(BIN)/python etc/dev/async_stubs.py

hooks: $(VENV)/.dev-installed ## run ruff and mypy before each commit
	$(BIN)/pre-commit install

NGINX := nginx-light:nginx 'libnginx-mod-http-dav-ext:/usr/lib/nginx/modules/*dav_ext*'
ISAL  := 'libisal2:/usr/lib/*/libisal.so.2'
FONTS := 'fonts-liberation:/usr/share/fonts/truetype/liberation/LiberationSans-Regular.*'

# The servers, clients and libraries that the system tests use.
servers:
	@etc/dev/require postgresql:initdb pgbouncer redis-server $(NGINX) caddy chromium chromium-headless-shell npm \
	  curl git ngtcp2-client:gtlsclient litmus cadaver rclone restic s3cmd rsync sqlite3 jq openssl $(ISAL) $(FONTS) \
	  exfatprogs:mkfs.exfat exfat-fuse:mount.exfat-fuse xfsprogs:mkfs.xfs btrfs-progs:mkfs.btrfs e2fsprogs:mkfs.ext4 iproute2:ip \
	  openssh-client:sftp openssh-server:sshd lftp putty-tools:psftp procps:pgrep \
	  'locales:/usr/share/i18n/locales/de_DE' convmv \
	  ffmpeg sshfs davfs2:mount.davfs vim tini zsh fish man-db:man pebble systemd:systemd-analyze
	@etc/dev/require-promtool
	@etc/dev/require-client-python $(VENV) || echo "The tests of the light wheel will fail without it." >&2
	@etc/dev/require-restic $(VENV) || echo "Some tests of off-site backups will fail without it." >&2

.PHONY: programs traces

# The editors, copy tools, libraries and browser that only the full tier runs.
programs: servers
	@etc/dev/require emacs-nox:emacs libreoffice-writer-nogui:soffice perl logrotate libglib2.0-bin:gio \
	  gvfs-backends:/usr/libexec/gvfsd-sftp dbus:dbus-run-session firefox-esr \
	  default-jdk-headless:javac libjsch-java:/usr/share/java/jsch.jar

traces: programs $(VENV)/.dev-installed ## record the requests of real programs for the workday model; needs root: [ONLY=vim]
	$(BIN)/python -m tests.programs $(ONLY)

bench: $(VENV)/.dev-installed ## run the benchmarks, which print ratios; installs missing servers and clients
	@etc/dev/require $(NGINX) $(ISAL) ngtcp2-client:gtlsclient wrk nghttp2-client:h2load rclone restic \
	  openssh-client:sftp openssh-server:sshd postgresql:initdb
	@etc/dev/require-minio $(VENV)
	@etc/dev/require-s3fs $(VENV)
	$(BIN)/python -m benchmarks

SEEDS ?= 1000
FIRST ?= 0

simulate: $(VENV)/.test-installed ## simulate Raft clusters under faults, on all cores: SEEDS=1000 FIRST=0 [SCENARIO=three]
	$(BIN)/python -m tests.simulation --seeds $(SEEDS) --first $(FIRST) $(if $(SCENARIO),--scenario $(SCENARIO))

simulate-mutants: $(VENV)/.test-installed ## search for seeds that detect each Raft mutant: FIRST=0
	$(BIN)/python -m tests.simulation --mutants --first $(FIRST)

mutants: $(VENV)/.dev-installed servers ## remove each check and fsync, and expect a failure: [SINCE=main] [ONLY=path] [SEARCH=minutes]
	$(BIN)/python -m tests.mutants $(ONLY) $(if $(SINCE),--since $(SINCE)) $(if $(SEARCH),--minutes $(SEARCH))

TIMES ?= 50

# A failure prints how to reproduce it. It is also saved in .hypothesis and replayed first on the next run.
fuzz: $(VENV)/.dev-installed ## fuzz the parsers and the API with TIMES=50 times as many examples
	FUZZ=$(TIMES) $(BIN)/python -m pytest -n $(WORKERS) --timeout 0 -m hypothesis \
	  tests/test_paths.py tests/web tests/config tests/cluster/transport tests/backends/s3 \
	  tests/acceptance/test_generated_requests.py

MINUTES ?= 60

soak: $(VENV)/.dev-installed ## check for resource leaks under mixed load on all transports: MINUTES=60
	SOAK_MINUTES=$(MINUTES) $(BIN)/python -m pytest tests/acceptance/test_soak.py

.PHONY: test-deb-on container-tools test-newest audit lint-workflows

TOOLS := .venv-release
DIST  := dist

deb: package-tools ## build the Debian package for this architecture in dist/
	debian/build $(TOOLS)/bin/python $(DIST)

PREVIOUS_RELEASE = $(lastword $(shell cat etc/dev/releases.txt))

test-deb: container-tools ## install, upgrade and purge the package in a minimal Debian 12 and 13; needs root, 15 minutes
	@etc/dev/require git lintian qemu-user-static:qemu-x86_64-static
	rm -rf build/packages
	$(MAKE) packages DIST=build/packages
	debian/test $(DEV)/deb $(TOOLS)/bin/python build/packages/*.deb $(PREVIOUS_RELEASE)

SUITE := trixie
ARCH  := amd64

test-deb-on: package-tools container-tools ## install and run the package in another Debian: SUITE=trixie ARCH=amd64; needs root
	$(if $(filter arm64,$(ARCH)),etc/dev/require-arm64)
	debian/test-platform $(DEV)/deb $(TOOLS)/bin/python $(SUITE) $(ARCH)

COMPOSE ?= docker compose

test-image: $(VENV)/.dev-installed $(TOOLS)/.installed servers ## replay the Dockerfile in a minimal Debian and test it; needs root, no engine
	@etc/dev/require debootstrap
	for file in etc/container/*.yaml; do $(COMPOSE) -f $$file config --quiet || exit 1; done
	$(BIN)/python -m tests.support.dockerfile $(DEV)/image $(TOOLS)/bin/python
	CALLFS_TEST_IMAGE=$(abspath $(DEV)/image/root) $(BIN)/python -m pytest --tier full tests/manual/test_containers.py

.PHONY: tree-tools lock-tools
tree-tools: $(TOOLS)/.installed
	@etc/dev/require gcc libc6-dev:/usr/include/stdio.h binutils:objdump

package-tools: tree-tools
	@etc/dev/require debhelper:dh

container-tools:
	@etc/dev/require debootstrap systemd-container:systemd-nspawn

$(TOOLS)/.installed: etc/dev/release-lock.txt
	@$(MAKE) --no-print-directory VENV=$(TOOLS) $(TOOLS)/bin/python
	$(TOOLS)/bin/pip install --quiet --require-hashes -r $<
	@touch $@

lock-tools: $(BIN)/uv ## update the locked release tools from etc/dev/release-requirements.txt
	$(UV) pip compile etc/dev/release-requirements.txt --universal --python-version $(PYTHON_VERSION) --upgrade \
	  --generate-hashes --output-file etc/dev/release-lock.txt --custom-compile-command 'make lock-tools'

.PHONY: bundle lock-bundle test-bundle bundled-python test-bundled-python
bundle: tree-tools ## build the self-contained file for this architecture in dist/
	$(TOOLS)/bin/python etc/bundle/build.py $(DIST)

lock-bundle: $(TOOLS)/.installed ## update the locked interpreter and native libraries of the file, the package and the image
	$(TOOLS)/bin/python etc/bundle/runtime.py

test-bundle: tree-tools container-tools ## set up and upgrade the self-contained file in a Debian without Python; needs root
	@etc/dev/require git
	etc/bundle/test $(DEV)/deb $(TOOLS)/bin/python $(PREVIOUS_RELEASE)

BUNDLED_PYTHON := $(abspath $(DEV)/bundled-python)

# The workflows call this before they have any Python.
bundled-python:
	rm -rf $(BUNDLED_PYTHON)
	micromamba create --yes --quiet --prefix $(BUNDLED_PYTHON) --override-channels --channel conda-forge \
	  $$(cut -d ' ' -f 1-3 --output-delimiter = etc/bundle/runtime-$$(uname -m).txt)

test-bundled-python: bundled-python ## run the core and system tests on the bundled Python, SQLite and OpenSSL; needs micromamba and root
	$(MAKE) test-variant VENV=.venv-bundled PYTHON=$(BUNDLED_PYTHON)/bin/python

.PHONY: light-wheel
light-wheel: | $(VENV)/bin/python ## build the wheel with only the clients' requirements in dist/
	@set -e; work=$$(mktemp -d); trap 'rm -rf "$$work"' EXIT; \
	  debian/copy-source "$$work/source"; \
	  $(BIN)/pip wheel --quiet --no-deps --wheel-dir "$$work" "$$work/source"; \
	  $(BIN)/python etc/dev/light_wheel.py "$$work"/*.whl; \
	  mkdir -p dist; mv "$$work"/*+client-*.whl dist/; ls dist/*+client-*.whl

.PHONY: check-release packages licenses crate-notices release complete-release check-release-files image
.PHONY: check-variables publish-release publish-image

RELEASE := dist/release

check-release:
	$(PYTHON) etc/dev/check_release.py $${TAG:+--tag "$$TAG"}

packages: package-tools check-release ## build the source archive, the wheels and the Debian package in dist/
	etc/dev/build-packages $(TOOLS)/bin/python $(DIST)

# UPSTREAM=no takes only what the Python package index has and what is already in $(DEV)/sources, and names the rest.
COLLECT_LICENSES = $(TOOLS)/bin/python -m etc.licenses $(if $(filter no,$(UPSTREAM)),--no-upstream)

licenses: bundle ## collect the notices of all bundled software, and the GPL and LGPL sources, in dist/: [UPSTREAM=no]
	$(COLLECT_LICENSES) $(DIST) $(DEV)/sources

crate-notices: $(TOOLS)/.installed ## update the notices of the Rust crates in the locked wheels; needs cargo
	$(TOOLS)/bin/python -m etc.licenses.crates

release: check-release ## build every release file for this system in dist/release, and publish nothing: [TAG=v1.2.3]
	rm -rf $(RELEASE)
	$(MAKE) bundle packages DIST=$(RELEASE)
	$(MAKE) complete-release

# The other files get their checksums even if a source is missing, so that they can be tried.
complete-release: $(TOOLS)/.installed
	$(COLLECT_LICENSES) $(RELEASE) $(DEV)/sources; status=$$?; \
	  cd $(RELEASE) && sha256sum callfs* >SHA256SUMS && cat SHA256SUMS && exit $$status

# The release workflow calls the following targets, once it has the files of all systems in dist/release.
check-release-files:
	$(PYTHON) etc/dev/check_release.py $${TAG:+--tag "$$TAG"} --files $(RELEASE)

check-variables:
	@[ -n "$${REGISTRY:-}" ] || { echo "The repository variable REGISTRY is missing, so the image cannot be published." \
	  "Set it as CONTRIBUTING.rst describes. The other files do not need it." >&2; exit 1; }

# A fix for an older release must not become the latest, because it may not open the stores of a newer one.
IS_LATEST = $$([ "$$TAG" = "$$(git tag --list 'v*' --sort=version:refname | tail -n 1)" ] && echo true || echo false)
BUILD_IMAGE := docker buildx build --platform linux/amd64,linux/arm64

# Unlike the checkout, a copy has the stamp that identifies the build.
.PHONY: build/image
build/image:
	rm -rf $@ && mkdir -p build && debian/copy-source $@

publish-release: check-release-files
	gh release create "$${TAG:?}" --verify-tag --latest=$(IS_LATEST) --title "$$TAG" \
	  --notes 'CHANGELOG.rst lists the changes.' $(RELEASE)/*

image: check-release build/image ## build the image for both architectures, and publish nothing; needs Docker with QEMU
	$(BUILD_IMAGE) build/image

publish-image: check-variables check-release build/image
	@: "$${TAG:?}" "$${GITHUB_REPOSITORY:?}"
	printenv GH_TOKEN | docker login "$$REGISTRY" --username "$$GITHUB_ACTOR" --password-stdin
	image=$$(echo "$$REGISTRY/$$GITHUB_REPOSITORY" | tr A-Z a-z) \
	  && $(BUILD_IMAGE) --tag "$$image:$${TAG#v}" $$(! $(IS_LATEST) || echo "--tag $$image:latest") --push build/image

test-newest: ## run the tests with the newest dependencies that setup.cfg allows
	$(MAKE) test-variant VENV=.venv-newest NEWEST=yes

audit: $(TOOLS)/.installed ## check the locked dependencies and the web UI's libraries for known vulnerabilities
	@etc/dev/require npm
	$(TOOLS)/bin/pip-audit --strict --disable-pip --require-hashes -r $(LOCK)
	etc/dev/audit-web-ui

lint-workflows: ## check the GitHub workflows; installs actionlint with micromamba if it is missing
	etc/dev/lint-workflows

clean: ## remove generated files, but keep the development data in .dev
	rm -rf .venv .venv-* build dist *.egg-info docs/_build .pytest_cache .mypy_cache .ruff_cache .hypothesis

IS_SUPPORTED := -c 'import sys; sys.exit(sys.version_info < tuple(map(int, "$(PYTHON_VERSION)".split("."))))'

$(VENV)/bin/python:
	@$(PYTHON) $(IS_SUPPORTED) || { echo "CallFS needs Python $(PYTHON_VERSION), but '$(PYTHON)' is older or missing." \
	  "Install it, or name it with: make PYTHON=/path/to/python" >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || etc/dev/apt-install python$(PYTHON_VERSION)-venv
	$(PYTHON) -m venv $(VENV)

LOCK := debian/requirements.txt
UV   := $(BIN)/uv --quiet --system-certs

$(BIN)/uv: | $(VENV)/bin/python
	$(BIN)/pip install --quiet uv==0.14.1

.PHONY: lock
# The dry runs check that every dependency except zfec has wheels for every supported system.
lock: $(BIN)/uv ## update the locked dependencies from setup.cfg: [UPGRADE=all] [UPGRADE=name]
	$(UV) pip compile setup.cfg --universal --python-version $(PYTHON_VERSION) --generate-hashes --output-file $(LOCK) \
	  --custom-compile-command 'make lock' $(if $(filter all,$(UPGRADE)),--upgrade,$(UPGRADE:%=--upgrade-package %))
	for machine in x86_64 aarch64; do \
	  $(UV) pip install --dry-run --reinstall --python $(BIN)/python --only-binary :all: --no-binary zfec -r $(LOCK) \
	    --python-platform $$machine-manylinux_2_36 --python-version $(PYTHON_VERSION) || exit 1; \
	done

# pip cannot mix requirements with and without hashes. The locked dependencies are therefore installed first, and
# constraints without hashes keep the later installations from replacing them.
$(VENV)/constraints.txt: $(LOCK) | $(VENV)/bin/python
	@$(BIN)/python $(IS_SUPPORTED) || { echo "$(VENV) has a Python before $(PYTHON_VERSION). Run: make clean" >&2; exit 1; }
	@etc/dev/require gcc:$$(set -- $${CC:-gcc}; echo $$1) libc6-dev:/usr/include/stdio.h \
	  python$(PYTHON_VERSION)-dev:$$($(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h \
	  || { echo "CallFS needs a C compiler and Python's headers, because zfec has no wheel." >&2; exit 1; }
	@echo "Installing the dependencies into $(VENV). This takes a minute or two."
	$(BIN)/pip install --quiet --no-compile --no-deps --require-hashes -r $(LOCK)
	@sed -n '/^[a-z]/s/ \\$$//p' $(LOCK) >$@

# The installation is editable, so source changes take effect immediately. tests/test_packaging.py checks the wheel.
# The compat mode puts the source directory on sys.path, where twistd looks for plugins.
INSTALL := $(BIN)/pip install --quiet --no-compile --config-settings editable_mode=compat -c $(VENV)/constraints.txt
UV_INSTALL := $(UV) pip install --python $(BIN)/python --config-settings-package callfs:editable_mode=compat

$(VENV)/.run-installed: setup.cfg $(VENV)/constraints.txt
	$(INSTALL) -e .
	@touch $@

$(VENV)/.example-installed: setup.cfg $(VENV)/constraints.txt
	$(INSTALL) -e '.[example]'
	@touch $(VENV)/.run-installed $@

$(VENV)/.test-installed: setup.cfg $(VENV)/constraints.txt
	@echo "Installing the test tools into $(VENV). This takes a minute or two."
	$(INSTALL) -e '.[test,lint]'
	@touch $(VENV)/.run-installed $@

# pip needs minutes to resolve the tools of the system tests.
$(VENV)/.dev-installed: setup.cfg $(VENV)/constraints.txt | $(BIN)/uv
	$(UV_INSTALL) -c $(VENV)/constraints.txt -e '.[dev]'
	@touch $(VENV)/.run-installed $(VENV)/.test-installed $@

# A variant has the locked dependencies, unless LOWEST or NEWEST selects the lowest or newest that setup.cfg allows.
ifdef LOWEST
VERSIONS := $$(sed -n '/^install_requires/,/^$$/s/ *\([^ ]*\) >= \([^,]*\).*/\1==\2/p' setup.cfg)
else ifdef NEWEST
VERSIONS := --upgrade
.PHONY: $(VENV)/.variant-installed
else
VERSIONS := -r $(LOCK)
endif

# uv finds compatible versions of the test tools in seconds, where pip would backtrack through hundreds of boto3
# releases. The file .unlocked tells tests/test_packaging.py that the versions differ on purpose.
$(VENV)/.variant-installed: setup.cfg $(LOCK) | $(BIN)/uv
	$(UV_INSTALL) -e '.[test,test-system,lint,docs]' $(VERSIONS)
	@$(if $(LOWEST)$(NEWEST),touch,rm -f) $(VENV)/.unlocked
	@touch $@
