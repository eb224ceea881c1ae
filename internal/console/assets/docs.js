// A page of the documentation has the theme that was chosen in the console.
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";

// The content security policy lets no form submit itself, so that a token can never get into a URL.
document.addEventListener("submit", (event) => {
  event.preventDefault();
  location.assign(`search.html?${new URLSearchParams(new FormData(event.target))}`);
});
