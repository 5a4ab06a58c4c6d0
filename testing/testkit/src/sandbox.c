// Runs a program under a seccomp filter, which kills it at a system call that is not listed.
//
// Usage: sandbox CALL,CALL,... PROGRAM [ARGUMENT...]
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

// From <seccomp.h>. systemd brings the library, but not its header.
#define SCMP_ACT_KILL_PROCESS 0x80000000U
#define SCMP_ACT_ALLOW 0x7fff0000U
void *seccomp_init(uint32_t default_action);
int seccomp_syscall_resolve_name(const char *name);
int seccomp_rule_add(void *filter, uint32_t action, int call, unsigned int argument_count, ...);
int seccomp_load(void *filter);

int main(int count, char **arguments) {
    void *filter = seccomp_init(SCMP_ACT_KILL_PROCESS);
    if (count < 3 || filter == NULL) {
        return 125;
    }
    for (char *name = strtok(arguments[1], ","); name != NULL; name = strtok(NULL, ",")) {
        // Like systemd, skip the calls that this architecture or library does not have.
        seccomp_rule_add(filter, SCMP_ACT_ALLOW, seccomp_syscall_resolve_name(name), 0);
    }
    if (seccomp_load(filter) != 0) {
        fputs("cannot load the seccomp filter\n", stderr);
        return 125;
    }
    execvp(arguments[2], arguments + 2);
    perror(arguments[2]);
    return 127;
}
