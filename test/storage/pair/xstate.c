// A library that is preloaded into User-mode Linux, so that it boots on processors with AMX.
//
// User-mode Linux 6.1 restores the registers of its processes from a buffer of a fixed size. The host refuses a buffer that
// is shorter than the processor's whole state, so the first process is killed. This library pads the buffer with zeros. That
// loses nothing, because the machines never use the AMX registers.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <string.h>
#include <sys/types.h>
#include <sys/uio.h>

enum { GETREGSET = 0x4204, SETREGSET = 0x4205 }; // sys/ptrace.h would declare ptrace with other parameters

static long (*next)(int, pid_t, void *, void *);

__attribute__((constructor)) static void find_next(void) { next = dlsym(RTLD_NEXT, "ptrace"); }

long ptrace(int request, pid_t pid, void *address, void *data) {
	static char state[1 << 16]; // the kernel has one thread, and a small stack
	static struct iovec whole;
	if (request != SETREGSET || address != (void *)NT_X86_XSTATE)
		return next(request, pid, address, data);
	if (!whole.iov_base) { // ask the host for the size
		whole = (struct iovec){state, sizeof state};
		next(GETREGSET, pid, address, &whole);
		memset(state, 0, sizeof state);
	}
	struct iovec *given = data;
	if (given->iov_len >= whole.iov_len)
		return next(request, pid, address, data);
	memcpy(state, given->iov_base, given->iov_len);
	return next(request, pid, address, &whole);
}
