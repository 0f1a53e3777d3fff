/* Starts and ends callgrind's count. The otherwise unused getsid() marks each point in the system call trace. */

#include <unistd.h>
#include <valgrind/callgrind.h>

void begin(void) {
    CALLGRIND_START_INSTRUMENTATION;
    getsid(0);
}

void end(void) {
    getsid(0);
    CALLGRIND_DUMP_STATS;
}

/* Pauses or resumes the count of the calling thread. */
void toggle(void) {
    CALLGRIND_TOGGLE_COLLECT;
    getsid(0);
}
