// A page of the documentation has the theme that was chosen in the console.
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
