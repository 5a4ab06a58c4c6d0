/* Loaded into a member before the C library: takes 240 MB of anonymous memory. */
#include <string.h>

char ballast[240000000];

__attribute__((constructor)) static void fill(void) { memset(ballast, 1, sizeof ballast); }
