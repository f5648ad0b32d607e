# Shell functions that hack/setup and hack/setup-system share. They source this file.
# shellcheck shell=sh

say() { printf '==> %s\n' "$*"; }

# Ends the script with one line that says what is needed.
fail() {
    printf '%s: %s\n' "$0" "$*" >&2
    exit 2
}

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

# Installs packages of the distribution. An installed package is upgraded only if a new one depends on that.
install_packages() {
    # Debian's own updates begin when a machine starts, and hold apt's locks for minutes.
    until said=$(as_root env LC_ALL=C apt-get update -q --error-on=any 2>&1); do
        case $said in
        *"Could not get lock"*) say "waiting for another program that uses apt" && sleep 5 ;;
        *"Temporary failure resolving"* | *"Could not resolve"* | *"Could not connect"* | *"Cannot initiate"*)
            fail "apt cannot reach its mirror. Connect to the network, and try again"
            ;;
        *) printf '%s\n' "$said" >&2 && break ;; # perhaps of a repository that is not needed: the installation shows it
        esac
    done
    as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -q -y --no-install-recommends --no-upgrade -o DPkg::Lock::Timeout=1800 "$@"
}
