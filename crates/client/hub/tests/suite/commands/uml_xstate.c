// Preloaded into User-mode Linux 6.1, whose buffer for the extended registers is too small for
// processors with AMX. The host's kernel refuses a partial write, so this completes the buffer.

#include <elf.h>
#include <dlfcn.h>
#include <linux/ptrace.h>
#include <string.h>
#include <sys/uio.h>

long ptrace(int request, int pid, void *address, void *data) {
    static long (*next)(int, ...);
    static char registers[1 << 16];
    struct iovec whole = {registers, sizeof registers};
    if (!next) next = dlsym(RTLD_NEXT, "ptrace");
    if (request == PTRACE_SETREGSET && (long)address == NT_X86_XSTATE
        && next(PTRACE_GETREGSET, pid, address, &whole) == 0) {
        struct iovec *part = data;
        memcpy(registers, part->iov_base, part->iov_len);
        data = &whole;
    }
    return next(request, pid, address, data);
}
